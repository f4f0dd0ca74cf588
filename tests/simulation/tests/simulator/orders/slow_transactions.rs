//! Transactions across groups on disks that are all slow.

use super::cluster::{Cluster, ClusterShape};
use hyper::Method;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

/// A transaction commits although a sync outlasts its first attempt to prepare, and no read shows that.
#[tokio::test(start_paused = true)]
async fn a_retry_has_time_for_slow_syncs() {
    let cluster = Cluster::start(ClusterShape { groups: 2, ..ClusterShape::default() }).await;
    sleep(Duration::from_secs(8)).await;
    let puts = [false, true].map(|last| json!({"op": "put", "key": cluster.name_in(last), "value": "v"}));
    let body = json!({"then": puts}).to_string();
    for delay in [Duration::ZERO, Duration::from_millis(1_500)] {
        (1..=3).for_each(|node| cluster.disk(node).set_sync_delay(delay));
        let (status, answer) = cluster.ask(Method::POST, "/v1/txn?timeout=30000", &body).await;
        assert_eq!(status, 200, "{answer}");
    }
}
