//! Queries of metrics and logs.

use super::driver::{CrowdCluster, TargetNode};
use super::http_clients::get_all;
use super::payload::{ITEM_BYTES, ITEMS, PayloadCounter, SMALL_ITEM_BYTES, SMALL_ITEMS, filler};

/// Every query gets all series. The payload is in labels, which cost less to encode than samples.
#[tokio::test(flavor = "multi_thread")]
async fn all_query_metrics() {
    let nodes = CrowdCluster::start(TargetNode::Single, None).await;
    let now = nodes.api.get("/v1/status").await.json()["clock_ms"].as_i64().expect("a time") / 1_000;
    let label = filler(SMALL_ITEM_BYTES);
    let samples = (0..SMALL_ITEMS).map(|series| format!("big{{i=\"{series}{label}\"}} 1 {now}000\n"));
    nodes.api.retry("POST /v1/metrics/import", String::from_iter(samples)).await;
    get_all(&nodes, &format!("/v1/metrics/api/v1/query?query=big&time={now}"), PayloadCounter::WHOLE).await;
}

async fn push_lines(nodes: &CrowdCluster) {
    let lines = (0..ITEMS).map(|line| format!("{line} {}\n", filler(ITEM_BYTES)));
    nodes.api.retry("POST /v1/logs?program=big", String::from_iter(lines)).await;
}

/// Every export gets all matching lines.
#[tokio::test(flavor = "multi_thread")]
async fn all_export_logs() {
    let nodes = CrowdCluster::start(TargetNode::Single, None).await;
    push_lines(&nodes).await;
    get_all(&nodes, "/v1/logs/export?program=big", PayloadCounter::WHOLE).await;
}

/// Every Loki client gets all matching lines.
#[tokio::test(flavor = "multi_thread")]
async fn all_query_logs() {
    let nodes = CrowdCluster::start(TargetNode::Single, None).await;
    push_lines(&nodes).await;
    get_all(
        &nodes,
        "/v1/logs/loki/api/v1/query_range?query=%7Bprogram%3D%22big%22%7D",
        PayloadCounter::WHOLE,
    )
    .await;
}
