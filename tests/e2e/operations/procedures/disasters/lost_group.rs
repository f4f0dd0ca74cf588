//! The runbook "A group is lost". The first half of the nodes holds the controller and g1, and the second g2.

use super::super::installation::{Installation, send_until};
use super::super::ledger::Ledger;
use super::super::nodes;
use super::load::{BackgroundLoad, missing_keys};
use super::runbook::Runbook;
use crate::support::{RunExt, until};
use common::btree::CollectBTree;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tests::{Shape, rounds};

const TITLE: &str = "A group is lost";
pub(super) const SHARDS: u32 = 16;

/// Keys in the shards on which whole services depend.
const CENTRAL_KEYS: [&[u8]; 6] = [b"tokens", b"clock", b"logs", b"metrics", b"topics", b"nodes/placement"];

/// For a key without braces.
pub(super) fn shard_of(key: &[u8]) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(key);
    crc.sum() % SHARDS
}

/// A cluster whose g2 has all central shards.
struct Scenario {
    installation: Installation,
    runbook: Runbook,
    lost_nodes: Vec<u64>,
    lost_shards: BTreeSet<u32>,
}

impl Scenario {
    async fn start(replicas: u16) -> Self {
        let settings = vec![format!("shards={SHARDS}"), format!("replicas={replicas}")];
        // The nodes of g2 join later, because any founder may end up with the controller.
        let mut installation =
            Installation::start(Shape { nodes: replicas, settings, ..Shape::default() }).await;
        installation.create_recovery_key().await;
        // A slow node must not change the layout.
        installation.command(&["node", "dead-after", "1m"]).await;
        installation.command(&["shard", "balancer", "off"]).await;
        let lost_nodes = Vec::from_iter((replicas + 1..=2 * replicas).map(u64::from));
        for id in &lost_nodes {
            nodes::add(&mut installation, *id).await;
        }
        installation.command(&["group", "add"]).await;
        installation.command(&["shard", "wait"]).await;
        let map = installation.get_json("/v1/cluster/map").await;
        assert_eq!(map["groups"][1]["voters"], json!(lost_nodes));
        let runs: Vec<[u32; 4]> = serde_json::from_value(map["shard_runs"].clone()).expect("runs");
        let runs = runs.into_iter().filter(|[_, _, owner, _]| *owner == 2);
        let mut lost_shards = runs.flat_map(|[first, last, ..]| first..=last).collect_set();
        for shard in CENTRAL_KEYS.map(shard_of) {
            if lost_shards.insert(shard) {
                installation.send(&format!("POST /v1/cluster/shards/{shard}/move"), r#"{"to":2}"#).await;
            }
        }
        installation.command(&["shard", "wait"]).await;
        Self { installation, lost_nodes, runbook: Runbook::open(TITLE), lost_shards }
    }

    fn is_lost(&self, key: &str) -> bool {
        self.lost_shards.contains(&shard_of(key.as_bytes()))
    }

    fn key(&self, is_lost: bool) -> String {
        (0..SHARDS * 8)
            .map(|number| format!("probe{number}"))
            .find(|key| self.is_lost(key) == is_lost)
            .expect("both groups have shards")
    }

    fn path(&self, name: &str) -> String {
        self.installation.cluster.directory().join(name).display().to_string()
    }

    /// Kills the nodes of g2, and waits until they count as dead.
    async fn lose_group(&mut self) -> Vec<tests::Node> {
        let mut nodes = Vec::from_iter(self.lost_nodes.iter().map(|id| self.installation.cluster.take(*id)));
        futures_util::future::join_all(nodes.iter_mut().map(tests::Node::kill)).await;
        self.installation.command(&["node", "dead-after", "10s"]).await;
        until("exactly the nodes of g2 are dead", async || {
            let map = self.installation.get_json("/v1/cluster/map").await;
            (0..2 * nodes.len())
                .all(|index| (map["nodes"][index]["state"] == "dead") == (index >= nodes.len()))
        })
        .await;
        self.runbook = Runbook::open(TITLE);
        nodes
    }

    async fn status_of(&self, line: &str, expected: u16) {
        send_until(|| self.installation.request(line), |status| status == expected).await;
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_slice(&self.installation.send(line, "").await).expect("JSON")
    }

    async fn remove_lost_nodes(&self) {
        for node in self.lost_nodes.iter().map(|id| format!("n{id}")) {
            until("the chunks of a dead node are copied", async || {
                self.runbook
                    .try_run(&self.installation, "flotilla node delete n4", &[("n4", &node)])
                    .await
                    .status
                    .success()
            })
            .await;
        }
    }
}

/// With all disks of a group lost under load, the others are listed, a node restarts with its tokens, and a backup brings back
/// every kind of data, but no revoked token, lease or revision.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_refills_a_lost_group() {
    let mut scenario = Scenario::start(3).await;
    let mut ledger = Ledger::begin(&scenario.installation).await;
    let (kept, lost, backup) = (scenario.key(false), scenario.key(true), scenario.path("monday"));
    let refused = scenario.installation.try_command(&["group", "give-up", "g2", "--yes"]).await;
    assert!(
        !refused.status.success() && refused.all_text().contains("has a quorum"),
        "{}",
        refused.all_text()
    );
    scenario.status_of("PUT /v1/cluster/given-up/2", 400).await;
    scenario.installation.command(&["token", "create", "leaked", "--role", "read"]).await;
    let load = BackgroundLoad::start(&scenario.installation).await;
    let backed_up = load.acknowledged();
    scenario.installation.command(&["backup", &backup]).await;
    scenario.installation.delete("/v1/tokens/leaked").await;
    let grant = format!("POST /v1/leases?ttl=3600000&near={lost}");
    let lease = scenario.json(&grant).await["lease"].as_u64().expect("an id");
    scenario.installation.send(&format!("PUT /v1/kv/{kept}?lease={lease}"), "held").await;
    let position = scenario.json(&format!("GET /v1/watch?key={lost}&wait=0")).await["token"].clone();
    load.burst().await;
    scenario.lose_group().await;
    let acknowledged = load.stop();
    scenario.installation.cluster.node(1).kill().await;
    scenario.installation.cluster.node(1).start();

    let Scenario { installation, runbook, .. } = &scenario;
    // What an operator may try first. It starts moves that cannot end.
    until("g2 is leaving", async || {
        installation.try_command(&["group", "remove", "g2"]).await.status.success()
    })
    .await;
    for _ in installation.node_ids() {
        let request = installation.request(&format!("GET /v1/kv/{kept}"));
        send_until(|| request.try_clone().expect("no body"), |status| status == 200).await;
    }
    until("the doctor names the command", async || {
        installation.try_command(&["doctor"]).await.text().contains("flotilla group give-up g2")
    })
    .await;
    until("the other group is exported", async || {
        let export = runbook
            .try_run(installation, "flotilla kv export rest.jsonl --allow-partial", &[("rest.jsonl", "-")])
            .await;
        export.code() == Some(6)
            && export.text().contains(&kept)
            && export.all_text().contains("these shards are missing")
    })
    .await;
    let preview = installation.try_command(&["group", "give-up", "g2"]).await;
    assert!(preview.code() == Some(2) && preview.all_text().contains("all logs"), "{}", preview.all_text());
    runbook.run(installation, "flotilla group give-up g2 --from monday --yes", &[("monday", &backup)]).await;
    scenario.remove_lost_nodes().await;

    let missing = missing_keys(installation, &acknowledged).await;
    assert!(missing.iter().all(|key| scenario.is_lost(key) && !backed_up.contains(key)), "{missing:?}");
    assert!(!installation.get_json("/v1/tokens").await.to_string().contains("leaked"));
    scenario.status_of(&format!("GET /v1/kv/{kept}"), 404).await;
    assert!(scenario.json(&grant).await["lease"].as_u64() > Some(lease));
    let resumed = format!("GET /v1/watch?key={lost}&wait=1000&from={}", position.as_str().expect("a token"));
    until("an old watch is compacted", async || scenario.json(&resumed).await["compacted"] == true).await;
    ledger.verify_and_write(&scenario.installation, "giving up a group").await;
}

/// What `flotilla recover` reads from the last disk of a group brings back all that was acknowledged, also if the command was
/// interrupted. The group's nodes return without reviving it, and keep its replicas until it is forgotten.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_replica_refills_a_lost_group() {
    let mut scenario = Scenario::start(rounds(3, 1)).await;
    let ledger = Ledger::begin(&scenario.installation).await;
    let load = BackgroundLoad::start(&scenario.installation).await;
    let (acknowledged, survivor) = (load.acknowledged(), scenario.lost_nodes[0]);
    until("the survivor leads, and so has caught up", async || {
        scenario
            .installation
            .try_command(&["group", "lead", "g2", &survivor.to_string()])
            .await
            .status
            .success()
    })
    .await;
    let mut old_nodes = scenario.lose_group().await;
    load.stop();
    let (Scenario { installation, runbook, .. }, disk, backup) =
        (&scenario, scenario.path(&format!("n{survivor}")), scenario.path("rescued"));
    let recovered = runbook
        .try_run(
            installation,
            "flotilla recover /var/lib/flotilla/data --to monday",
            &[("/var/lib/flotilla/data", &disk), ("monday", &backup)],
        )
        .await;
    assert_eq!(recovered.code(), Some(3), "{}", recovered.all_text());
    installation.send("PUT /v1/cluster/given-up/2", "").await;
    old_nodes.iter_mut().for_each(tests::Node::start);
    until("the doctor sees unfinished work", async || {
        installation.try_command(&["doctor"]).await.text().contains("not recreated yet")
    })
    .await;
    runbook.run(installation, "flotilla group give-up g2 --from monday --yes", &[("monday", &backup)]).await;
    assert_eq!(missing_keys(installation, &acknowledged).await, [""; 0]);
    ledger.compare(installation, "giving up a group").await;

    let has_dropped = |node: &tests::Node| {
        node.log().lines().any(|line| line.contains("replica is dropped") && line.contains("g2"))
    };
    for node in &mut old_nodes {
        node.ready().await;
        assert!(!has_dropped(node));
    }
    runbook.run(installation, "flotilla group forget g2 --yes", &[]).await;
    until("the old replicas are deleted", async || old_nodes.iter().all(has_dropped)).await;
}

/// Without a backup the command names the damage, clients keep their credentials, and every kind of data can be written.
#[tokio::test(flavor = "multi_thread")]
async fn services_work_on_empty_shards() {
    let mut scenario = Scenario::start(rounds(3, 1)).await;
    // So many that both groups have some.
    scenario.installation.create("/v1/topics", &json!({"name": "orders", "partitions": 32})).await;
    Ledger::default().write(&scenario.installation).await;
    scenario.lose_group().await;
    let given_up = scenario.installation.try_command(&["group", "give-up", "g2", "--yes"]).await;
    assert!(
        given_up.status.success() && given_up.all_text().contains("the topic orders has lost its partitions"),
        "{}",
        given_up.all_text()
    );
    Ledger::begin(&scenario.installation).await;
}
