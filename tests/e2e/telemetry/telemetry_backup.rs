//! Logs and metrics in backups.

use crate::support::{Api, ClusterExt, one_node, until_some};
use client::Range;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use tests::{Cluster, Shape};

/// A seal takes 900 entries, so some of these appends are in a segment and some in the journal.
const APPENDS: usize = 1_000;

async fn start() -> Cluster {
    let settings = ["logs", "metrics"].map(|name| format!("services.{name}.record_own=true")).into();
    Cluster::start(Shape { settings, ..one_node() }.with_fast_elections()).await
}

async fn append(api: &Api, number: usize) {
    tokio::join!(
        api.call("POST /v1/logs?program=shop", format!("order {number}\n")),
        api.call("POST /v1/metrics/import", format!("price{{order=\"{number}\"}} {number}\n"))
    );
}

async fn lines_of(cluster: &Cluster, program: &str) -> Vec<String> {
    let printed = cluster.flotilla(0, &["logs", "--raw", "--program", program, "--since", "1h"]).await.stdout;
    String::from_utf8_lossy(&printed).lines().map(str::to_owned).collect()
}

async fn query(cluster: &Cluster, expression: &str) -> Option<Value> {
    let answer = cluster.nodes()[0].get_json(&format!("/v1/metrics/api/v1/query?query={expression}")).await?;
    answer.pointer("/data/result/0/value/1").cloned()
}

async fn assert_orders(cluster: &Cluster, count: usize) {
    assert_eq!(
        lines_of(cluster, "shop").await,
        Vec::from_iter((0..count).map(|number| format!("order {number}")))
    );
    let sum = query(cluster, "sum(sum_over_time(price[1h]))").await;
    assert_eq!(sum, Some((count * (count - 1) / 2).to_string().into()));
}

async fn await_own_records(cluster: &Cluster) {
    until_some("the cluster has its own metrics", async || {
        query(cluster, r#"count({job="flotilla"})"#).await
    })
    .await;
    until_some("the cluster has its own log", async || lines_of(cluster, "flotilla").await.pop()).await;
}

/// A cluster that has recorded only itself counts as empty, and gets sealed and unsealed data. No restore repeats a line.
#[tokio::test(flavor = "multi_thread")]
async fn logs_and_metrics_are_merged_into_a_new_cluster_once() {
    let (source, target) = tokio::join!(start(), start());
    let (from, to) = (source.api(1), target.api(1));
    stream::iter(0..APPENDS).for_each(|number| append(&from, number)).await;
    until_some("both stores have a segment", async || {
        let status = source.nodes()[0].get_json("/v1/services/chunks/local").await?;
        (status["chunks"].as_u64()? >= 2).then_some(())
    })
    .await;
    let [monday, tuesday] = ["monday", "tuesday"].map(|name| source.path(name));
    source.flotilla(0, &["backup", &monday]).await;
    await_own_records(&target).await;

    target.flotilla(0, &["restore", &monday]).await;
    assert_orders(&target, APPENDS).await;
    append(&to, APPENDS).await;
    assert_orders(&target, APPENDS + 1).await;

    source.flotilla(0, &["backup", &tuesday, "--since", &monday]).await;
    for (cluster, backup, count) in
        [(&source, &monday, APPENDS), (&target, &monday, APPENDS + 1), (&target, &tuesday, APPENDS + 1)]
    {
        let warnings = cluster.flotilla(0, &["restore", backup, "--into-existing"]).await.stderr;
        assert!(
            warnings.contains("logs are left out") && warnings.contains("metrics are left out"),
            "{warnings}"
        );
        if *backup == monday {
            let was_restored = count > APPENDS;
            assert_eq!(
                warnings.contains("has restored all of the backup's logs"),
                was_restored,
                "{warnings}"
            );
        }
        assert_orders(cluster, count).await;
    }

    for store in ["logs", "metrics"] {
        discard_segments(&target, store).await;
    }
    assert!(lines_of(&target, "shop").await.len() < APPENDS / 2, "most lines were in segments");
}

/// A journal that exceeds the target's limit for one transaction is restored in smaller ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_journal_is_restored_under_low_limits() {
    let shape = |settings| Shape { settings, ..one_node() }.with_fast_elections();
    let limits = ["key_bytes_max=512", "value_bytes_max=4096", "batch_bytes_max=8192"]
        .map(|it| format!("limits.{it}"));
    let (source, target) =
        tokio::join!(Cluster::start(shape(Vec::new())), Cluster::start(shape(limits.into())));
    let (from, folder) = (source.api(1), source.path("backup"));
    stream::iter(0..200).for_each(|number| append(&from, number)).await;
    source.flotilla(0, &["backup", &folder]).await;
    target.flotilla(0, &["restore", &folder]).await;
    assert_orders(&target, 200).await;
}

/// An operator can give up a segment, as after the loss of its chunk.
async fn discard_segments(cluster: &Cluster, store: &str) {
    let client = cluster.client().await.space("flotilla-telemetry");
    let prefix = format!("{{{store}}}/segment/");
    let segments = client.scan(Range::prefix(&prefix)).collect(usize::MAX).await.expect("listed");
    assert!(!segments.is_empty());
    for segment in segments {
        let blob = String::from_utf8_lossy(&segment.key[prefix.len()..]);
        for status in [204, 404] {
            cluster.api(1).send(&format!("DELETE /v1/{store}/segments/{blob}"), "").await.expect(status);
        }
    }
}
