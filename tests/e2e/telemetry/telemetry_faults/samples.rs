//! Writes and checks samples. Item N of a writer is a sample with the value N in each of its series.

use super::workload::{Endpoint, Sender, try_request};
use serde_json::Value;
use std::ops::Range;
use tests::{Node, eventually, http};

const SERIES_PER_WRITER: usize = 2;

pub(crate) struct SampleWriter {
    pub(crate) id: usize,
    /// Item N has this time plus N ms.
    pub(crate) first_ms: u64,
}

impl Sender for SampleWriter {
    const PAUSE_MS_MAX: u64 = 200;

    async fn send(&mut self, http: &reqwest::Client, node: &Endpoint, numbers: Range<u64>) -> Option<()> {
        let Self { id, first_ms } = *self;
        let samples = numbers.flat_map(|number| {
            (0..SERIES_PER_WRITER).map(move |series| {
                format!("writer{id}{{series=\"{series}\"}} {number} {}\n", first_ms + number)
            })
        });
        let request =
            http.post(format!("http://{}/v1/metrics/import", node.http)).body(String::from_iter(samples));
        try_request(request).await.map(drop)
    }
}

impl SampleWriter {
    /// Each series has exactly the samples `0..count`.
    pub(crate) async fn assert_stored(&self, node: &Node, count: u64) {
        let result = query(node, &format!("writer{}[7d]", self.id)).await;
        let series = result.as_array().expect("a list of series");
        assert_eq!(series.len(), SERIES_PER_WRITER, "the series of writer {} at n{}", self.id, node.id());
        for series in series {
            let samples = series["values"].as_array().expect("a list of samples");
            for (number, sample) in (0..).zip(samples) {
                let expected = (self.first_ms + number, Some(&*number.to_string()));
                assert_eq!(
                    (to_ms(&sample[0]), sample[1].as_str()),
                    expected,
                    "{} at n{}",
                    series["metric"],
                    node.id()
                );
            }
            assert_eq!(samples.len() as u64, count, "the samples of {} at n{}", series["metric"], node.id());
        }
    }
}

/// An hour before the cluster's time, so that no writer reaches the future.
pub(crate) async fn first_time_ms(node: &Node) -> u64 {
    to_ms(&query(node, "time()").await[0]) - 3_600_000
}

/// The result of an instant query.
pub(crate) async fn query(node: &Node, expression: &str) -> Value {
    let url = format!("http://{}/v1/metrics/api/v1/query?query={expression}", node.http());
    let body =
        eventually(&format!("n{} answers {expression}", node.id()), || try_request(http().get(&url))).await;
    serde_json::from_str::<Value>(&body).expect("a result is JSON")["data"]["result"].take()
}

fn to_ms(seconds: &Value) -> u64 {
    (seconds.as_f64().expect("a time in seconds") * 1000.0).round() as u64
}
