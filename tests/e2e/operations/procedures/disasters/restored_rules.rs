//! What a give-up brings back must not harm the groups that stay. With one replica, one of two nodes takes several groups with it.

use super::lost_group::{SHARDS, shard_of};
use crate::support::{ClusterExt, RunExt, ShapeExt, until};
use serde_json::Value;
use std::time::Duration;
use tests::{Cluster, Shape};
use tokio::time::sleep;

/// An old retention deletes nothing until it is resumed. A consumer skips nothing, even if producers pass its offset before the repair.
/// The give-up of one of several lost groups names the command that finishes them all, and later backups are not pruned.
#[tokio::test(flavor = "multi_thread")]
async fn recreated_shards_delete_and_skip_nothing() {
    let shape = Shape { nodes: 2, groups: 4, ..Shape::default() };
    let mut cluster = Cluster::start(shape.with(&[
        &format!("shards={SHARDS}"),
        "replicas=1",
        "services.topics.enabled=true",
    ]))
    .await;
    cluster.flotilla(0, "shard balancer off").await;
    cluster.flotilla(0, "replicas set 1 --wait").await;
    let map = cluster.api(1).get("/v1/cluster/map").await.json();
    let staying = map["controller"]["voters"][0].as_u64().unwrap();
    let groups = map["groups"].as_array().unwrap().iter();
    let (healthy, lost): (Vec<&Value>, Vec<&Value>) = groups.partition(|group| group["voters"][0] == staying);
    let [healthy, lost] =
        [healthy, lost].map(|groups| Vec::from_iter(groups.iter().map(|it| format!("g{}", it["id"]))));
    assert!(!healthy.is_empty() && lost.len() > 1, "{map}");
    let places = [("topics", &lost), ("orders/0", &lost), ("shipping", &healthy), ("kept/0", &healthy)];
    for (tag, groups) in places {
        // It may be there already.
        cluster.cli().run(&format!("shard move {} --to {}", shard_of(tag.as_bytes()), groups[0])).await;
    }
    cluster.flotilla(0, "shard wait").await;
    let (backup, dated) = (cluster.path("monday"), cluster.path("dated"));
    let prune = format!("backup create {dated} --dated --keep 1");
    for line in [
        "topic create orders",
        "topic create kept retention.ms=1",
        "topic produce orders old",
        &format!("backup create {backup}"),
        "topic config kept retention.ms=-1",
        "topic produce kept record",
        "topic produce orders later",
        "topic consume orders --group shipping",
        &prune,
        "node dead-after 5s",
    ] {
        cluster.flotilla(0, line).await;
    }
    let api = cluster.api(staying);
    cluster.take(3 - staying).kill().await;
    until("the node is dead", async || {
        api.get("/v1/cluster/map").await.json()["nodes"][2 - staying as usize]["state"] == "dead"
    })
    .await;

    let (cli, all) = (cluster.cli(), format!("group give-up {}", lost.join(" ")));
    let first = cli.run(&format!("group give-up {} --from {backup} --yes", lost[0])).await;
    first.expect(
        1,
        &[&all, "topic-retention: kept (retention.ms=1)", "the group shipping of the topic orders"],
    );
    api.retry("POST /v1/topics/orders/records", "new").await;
    cli.expect(0, &format!("{all} --from {backup} --yes")).await;
    assert!(cli.text("topic consume orders --group shipping").await.contains("new"));
    assert!(cli.run(&prune).await.all_text().contains("old backups stay"));

    // A node maintains a partition within a second of an append.
    cli.expect(0, "topic produce kept record").await;
    sleep(Duration::from_secs(3)).await;
    let starts_at = async |offset: u64| {
        api.retry("GET /v1/topics/kept", "").await.json()["partitions"][0]["start_offset"] == offset
    };
    assert!(starts_at(0).await);
    cli.expect(0, "automation resume topic-retention").await;
    until("retention runs", async || starts_at(2).await).await;
}
