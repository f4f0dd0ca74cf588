//! Queries of metrics and logs.

use super::driver::{CrowdCluster, TargetNode};
use super::http_clients::get_all;
use super::payload::{ITEM_BYTES, ITEMS, PayloadCounter, SMALL_ITEM_BYTES, SMALL_ITEMS, filler};
use crate::support::{ClusterExt, ShapeExt, one_node};
use tests::Cluster;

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

/// Series, lists and entries that exceed the memory of one request arrive whole. A query that needs them all at once names its limit.
#[tokio::test(flavor = "multi_thread")]
async fn large_results_are_streamed() {
    const COUNT: usize = 7_000;
    let mut cluster = Cluster::prepare(&one_node().with(&["memory_bytes_max=201326592"]));
    cluster.start_all().await;
    let (api, text) = (cluster.api(1), filler(SMALL_ITEM_BYTES));
    let now = api.retry("GET /v1/status", "").await.json()["clock_ms"].as_i64().expect("a time") / 1_000;
    let expected = Vec::from_iter((0..COUNT).map(|id| format!("{id:04}{text}")));
    for items in expected.chunks(100) {
        let samples = items.iter().map(|item| format!("big{{i=\"{item}\"}} 1 {now}000\n"));
        api.retry("POST /v1/metrics/import", String::from_iter(samples)).await;
        api.retry("POST /v1/logs?program=big", items.join("\n")).await;
    }
    for (target, list, item) in [
        ("query?query=abs(big)", "/data/result", "/metric/i"),
        ("series?match[]=big", "/data", "/i"),
        ("label/i/values", "/data", ""),
    ] {
        let body = api.call(&format!("GET /v1/metrics/api/v1/{target}"), "").await.json();
        let items = body.pointer(list).unwrap().as_array().unwrap();
        assert!(items.iter().map(|it| it.pointer(item).unwrap()).eq(&expected), "{target}");
    }
    let (status, error) = api.get("/v1/metrics/api/v1/query?query=sort(big)").await.status_and_text();
    assert!(status == 422 && error.contains("memory_bytes_max"), "{error:.300}");

    let line =
        "GET /v1/logs/loki/api/v1/query_range?query=%7Bprogram%3D%22big%22%7D&direction=forward&limit=6990";
    let body = api.call(line, "").await.json();
    let entries =
        body["data"]["result"].as_array().unwrap().iter().flat_map(|it| it["values"].as_array().unwrap());
    assert!(entries.map(|entry| &entry[1]).eq(&expected[..6_990]));
}
