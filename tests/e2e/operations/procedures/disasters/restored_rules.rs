//! What a give-up brings back must not harm the groups that stay. With one replica, one of two nodes takes several groups with it.

use super::lost_group::{SHARDS, shard_of};
use crate::support::{Cli, ClusterExt, RunExt, SecuredCluster, ShapeExt, until};
use serde_json::{Value, json};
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
        &[
            &all,
            "cannot refill topics and files",
            "topic-retention: kept (retention.ms=1)",
            "the group shipping of the topic orders",
        ],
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

/// A give-up through a node that has slept through a revocation does not revive the token. One that the node has missed can be resumed.
#[tokio::test(flavor = "multi_thread")]
async fn a_stale_node_revives_no_token() {
    let shape = Shape { nodes: 3, groups: 3, ..Shape::default() };
    let mut secured = SecuredCluster::start(shape.with(&[&format!("shards={SHARDS}"), "replicas=1"])).await;
    for line in ["shard balancer off", "replicas set 1 --wait"] {
        secured.cli().expect(0, line).await;
    }
    let map = secured.admin_json(1, "GET /v1/cluster/map", "").await;
    let node_of = |group: &Value| group["voters"][0].as_u64().unwrap();
    let (staying, groups) = (node_of(&map["controller"]), map["groups"].as_array().unwrap());
    let doomed = groups.iter().map(node_of).find(|node| *node != staying).unwrap();
    let lost =
        Vec::from_iter(groups.iter().filter(|it| node_of(it) == doomed).map(|it| format!("g{}", it["id"])));
    let stale = 6 - staying - doomed;
    let token_file = secured.cluster.path("first-token");
    let (cli, api) =
        (Cli::new(secured.cluster.node(stale).http()).with_token_file(&token_file), secured.api(staying));
    // It may be there already.
    cli.run(&format!("shard move {} --to {}", shard_of(b"tokens"), lost[0])).await;
    cli.expect(0, "shard wait").await;
    let leaked = secured.create_token(json!({"name": "leaked", "role": "read"})).await;

    secured.cluster.node(stale).signal("STOP");
    api.call("DELETE /v1/tokens/leaked", "").await;
    let created = api.call("POST /v1/tokens", json!({"name": "later", "role": "read"})).await.json();
    let later = created["token"].as_str().unwrap();
    secured.await_status(staying, later, "/v1/cluster", 200).await;
    secured.cluster.take(doomed).kill().await;
    secured.cluster.nodes().iter().for_each(|node| node.signal("CONT"));
    until("the stale node is back", async || cli.run("node dead-after 5s").await.status.success()).await;
    until("only the killed node is dead", async || {
        let map = api.get("/v1/cluster/map").await.json();
        map["nodes"]
            .as_array()
            .unwrap()
            .iter()
            .all(|node| (node["state"] == "dead") == (node["id"] == doomed))
    })
    .await;

    cli.run(&format!("group give-up {} --yes", lost.join(" ")))
        .await
        .expect(0, &["must not return: later leaked"]);
    secured.await_status(stale, &leaked, "/v1/cluster", 401).await;
    api.call("DELETE /v1/tokens/leaked", "").await;
    cli.expect(0, "automation resume tokens").await;
    secured.await_status(stale, later, "/v1/cluster", 200).await;
    assert!(!cli.text("token list").await.contains("leaked"));
}

/// While all automations are paused, also after a restart, their tasks stand still, no limit deletes, and an outside worker takes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn every_service_obeys_its_pause() {
    let (mut secured, _) = SecuredCluster::start_every_service().await;
    let cli = secured.cli();
    let list = cli.text("automation list").await;
    let names = list.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    let names = names.filter(|name| *name != "clients");
    let pauses = Vec::from_iter(names.map(|name| json!({"name": name, "reason": "review"})));
    secured.api(1).call("POST /v1/services/pauses", json!({"add": pauses})).await;
    secured.cluster.node(1).stop().await;
    secured.cluster.node(1).set("services.files.transfer_ttl_ms=200");
    secured.start_all().await;

    let (api, _worker) =
        (secured.api(1), cli.spawn(&["worker", "--folder", &secured.cluster.path("worker")]));
    let task = json!([{"name": "one", "kind": "program", "what": {"command": ["true"]}}]);
    api.retry("POST /v1/work/jobs/night", task).await;
    api.retry("PUT /v1/files/transfers/a", "sent").await;
    api.retry("PUT /v1/pubsub/settings/bills", json!({"count_max": 1})).await;
    cli.expect(0, "topic create latest cleanup.policy=compact segment.ms=1").await;
    for value in ["old", "new"] {
        api.retry("POST /v1/pubsub/topics/bills", value).await;
        cli.expect(0, &format!("topic produce latest {value} --key k")).await;
    }
    let paused_tasks = async || {
        let services = api.get("/v1/services").await.json();
        let paused = services["parts"].as_array().unwrap().iter().filter(|part| part["state"] == "paused");
        let mut names = Vec::from_iter(paused.map(|part| format!("{}/{}", part["service"], part["name"])));
        names.sort_unstable();
        names.join(" ").replace('"', "")
    };
    let have_acted = async || {
        [
            api.get("/v1/work/jobs/night/tasks/one").await.json()["state"] == "done",
            api.get("/v1/files/transfers/a").await.status == 404,
            !cli.run("topic consume bills").await.text().contains("old"),
            !cli.run("topic consume latest").await.text().contains("old"),
        ]
    };
    // More than the interval of each sweep.
    sleep(Duration::from_secs(7)).await;
    let tasks = "balancer/checks certificates/renew mapreduce/coordinator metrics/alerts metrics/scrape registry/checks s3/lifecycle \
                 schedule/runs stream/keep web/garbage";
    until("the tasks are paused", async || paused_tasks().await == tasks).await;
    assert_eq!(have_acted().await, [false; 4]);
    cli.expect(0, "automation resume --all").await;
    until("all act", async || have_acted().await == [true; 4] && paused_tasks().await.is_empty()).await;
}
