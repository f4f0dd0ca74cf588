//! Appends records to a topic over HTTP, each batch with an idempotency key. Like a log line, a record contains `(SENDER NUMBER)`.

use super::workload::{Endpoint, Sender, try_request};
use crate::support::NodeExt;
use serde_json::{Value, json};
use std::ops::Range;
use tests::{Node, eventually, http};

pub(crate) struct RecordAppender {
    pub(crate) id: usize,
}

impl Sender for RecordAppender {
    const PAUSE_MS_MAX: u64 = 400;

    async fn send(&mut self, http: &reqwest::Client, node: &Endpoint, numbers: Range<u64>) -> Option<()> {
        let id = self.id;
        let request = http
            .post(format!("http://{}/v1/topics/faults/batch", node.http))
            .header("content-type", "application/json")
            .header("idempotency-key", format!("{id}-{}", numbers.start));
        let records = Value::from_iter(numbers.map(|number| json!({"value": format!("({id} {number})")})));
        try_request(request.body(json!({"records": records}).to_string())).await.map(drop)
    }
}

/// The topic has one partition, so its records have one order.
pub(crate) async fn create_topic(node: &Node) {
    let reply = node.api().first_answer("POST /v1/topics", json!({"name": "faults", "partitions": 1})).await;
    assert!(reply.is_success() || reply.status == 409, "{reply:?}");
}

/// The values of all records.
pub(crate) async fn read_topic(node: &Node) -> Vec<String> {
    let url = format!("http://{}/v1/topics/faults/lines", node.http());
    let text = eventually(&format!("n{} reads the topic", node.id()), || try_request(http().get(&url))).await;
    text.lines().map(str::to_owned).collect()
}
