//! Keys that expire while nodes are restarted.

use super::cluster::{Cluster, ClusterShape};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A rolling restart lets a key with a time to live last no longer than a moment, also in a group in which nothing is written.
#[tokio::test(start_paused = true)]
async fn a_rolling_restart_lends_no_time() {
    const TTL: Duration = Duration::from_secs(120);
    let cluster = Cluster::start(ClusterShape::default()).await;
    let client = cluster.connect(1).await;
    client.transaction().put_for("reset-password/7", "secret", TTL).commit().await.unwrap();
    let written = Instant::now();
    sleep(TTL * 3 / 4).await;
    for node in 1..=3 {
        cluster.restart_node(node).await;
        sleep(Duration::from_secs(2)).await;
    }
    assert!(written.elapsed() < TTL, "the restarts took {:?}", written.elapsed());
    assert!(client.get("reset-password/7").await.unwrap().is_some(), "it has gone before its time");
    while client.get("reset-password/7").await.unwrap().is_some() && written.elapsed() < TTL * 3 {
        sleep(Duration::from_millis(500)).await;
    }
    assert!(written.elapsed() < TTL + Duration::from_secs(10), "{:?} instead of {TTL:?}", written.elapsed());
}
