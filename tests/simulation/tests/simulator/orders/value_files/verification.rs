//! Verifying a group's replicas: on request, and before a copy is discarded.

use super::identity::{read_files, replace_file};
use super::{Cluster, KEYS, NODES, TieredCluster, VALUE_BYTES, key, value};
use futures_util::future::join;
use hyper::Method;
use kvserver::service::ReplicaVerdict::{Damaged, Disputed, Diverged, Intact, Running};
use kvserver::service::{GroupVerificationJson, ReplicaVerdict};
use proto::{GroupId, ShardId, ShardState, shard_of};
use raftstore::{Disk, DiskFault};
use serde_json::Value;
use std::time::Duration;
use test_support::eventually_within;
use tokio::time::sleep;

const RARE: &[u8] = &[b'!'; VALUE_BYTES];

/// CRC-32's polynomial. Flipping these bits of a record keeps its checksum.
const POLYNOMIAL: [u8; 5] = [0x41, 0x06, 0x71, 0xdb, 0x01];

const TIMEOUT: Duration = Duration::from_secs(180);

impl TieredCluster {
    async fn request(&self, node: u64, method: Method, path: &str, body: &str) -> Value {
        let (status, answer) =
            self.cluster.ask_node(node, method, &format!("/v1/cluster/{path}"), body).await;
        assert_eq!(status, 200, "{path}: {answer}");
        answer
    }

    /// Begins a run through one node, and follows it through another.
    async fn verify_group(&self, group: u64) -> GroupVerificationJson {
        let path = format!("groups/{group}/verification");
        let begun = self.request(1, Method::POST, &path, "").await;
        let path = format!("{path}?run={}", begun["run"]);
        eventually_within(TIMEOUT, "the run has ended", async || {
            let report: GroupVerificationJson =
                serde_json::from_value(self.request(2, Method::GET, &path, "").await).unwrap();
            (!verdicts(&report).contains(&Running)).then_some(report)
        })
        .await
    }

    /// Stores [`RARE`] on all disks under a key of g1, and returns the key and its shard.
    async fn put_rare(&self) -> (String, ShardId) {
        let name = self.cluster.name_in(false);
        self.client.put(&name, RARE).await.unwrap();
        self.evict_all(&NODES).await;
        let shard = shard_of(name.as_bytes(), self.cluster.shape.shards);
        (name, shard)
    }

    /// Changes that value on one disk, in a way that no checksum shows.
    async fn forge_rare(&self, node: u64) {
        for (name, mut content) in read_files(&self.cluster.disk(node)) {
            if let Some(at) = content.windows(RARE.len()).position(|bytes| bytes == RARE) {
                content[at + 8..].iter_mut().zip(POLYNOMIAL).for_each(|(byte, bits)| *byte ^= bits);
                replace_file(&self.cluster.disk(node), &name, &content).await;
            }
        }
    }

    async fn begin_slow_move(&self, name: &str, shard: ShardId) {
        // These follow the rare value, and take the copy over a minute.
        for number in 0..30 {
            self.client.put(format!("{name}/{number}"), vec![7_u8; 40_000]).await.unwrap();
        }
        self.request(1, Method::PUT, "moves", r#"{"copy_bytes_per_second":10000,"moves_max":1}"#).await;
        self.request(1, Method::POST, &format!("shards/{}/move", shard.0), r#"{"to":2}"#).await;
    }

    fn source_state(&self, shard: ShardId) -> ShardState {
        let replicas = self.cluster.node(1).watch().replicas();
        let first = replicas.iter().find(|replica| replica.group == GroupId(1)).unwrap();
        first.shards.iter().find(|summary| summary.shard == shard).unwrap().state
    }

    async fn wait_for_source(&self, shard: ShardId, holds: fn(ShardState) -> bool) {
        eventually_within(TIMEOUT, "the move has gone on", async || {
            holds(self.source_state(shard)).then_some(())
        })
        .await;
    }
}

fn verdicts(report: &GroupVerificationJson) -> Vec<ReplicaVerdict> {
    report.replicas.iter().map(|replica| replica.verdict).collect()
}

/// Replicas agree under writes, whether their values are hot or cold. Damage that nobody has read is repaired, or else named.
#[tokio::test(start_paused = true)]
async fn a_run_compares_and_repairs() {
    let store = TieredCluster::start(1).await;
    store.evict_all(&[2]).await;
    let writes = async {
        for number in (0..KEYS).step_by(10) {
            store.client.put(key(number), value(number, 0)).await.unwrap();
        }
    };
    let (report, ()) = join(store.verify_group(1), writes).await;
    assert_eq!(verdicts(&report), [Intact; 3], "{report:?}");
    assert_eq!(verdicts(&store.verify_group(0).await), [Intact; 3]);

    store.put_rare().await;
    store.damage_values(2, RARE);
    let report = store.verify_group(1).await;
    assert!(verdicts(&report) == [Intact; 3] && report.replicas[1].repaired_files == 1, "{report:?}");
    store.verify().await;

    store.evict_all(&NODES).await;
    NODES.into_iter().for_each(|node| store.damage_values(node, RARE));
    assert_eq!(verdicts(&store.verify_group(1).await), [Damaged; 3]);
}

/// A leader whose checksums hide a wrong value is outvoted and rebuilt.
#[tokio::test(start_paused = true)]
async fn a_diverged_leader_is_rebuilt() {
    let store = TieredCluster::start(1).await;
    let ((name, _), leader) = (store.put_rare().await, store.leader().await);
    store.forge_rare(leader).await;
    let report = store.verify_group(1).await;
    assert_eq!(verdicts(&report), NODES.map(|node| if node == leader { Diverged } else { Intact }));
    let repair = store.request(3, Method::POST, &format!("groups/1/repair?run={}", report.run), "").await;
    assert_eq!(repair["rebuilding"][0], leader);
    assert_eq!(store.cluster.lacking(TIMEOUT, |group| group.id != 1 || group.voters.len() == 2).await, []);
    assert_eq!(store.cluster.lacking(TIMEOUT, |group| group.voters.len() == 3).await, []);
    store.verify().await;
    assert_eq!(store.client.get(&name).await.unwrap().unwrap().bytes, RARE);
}

/// A repair gives a diverged replica no second vote, whether or not the right one is running meanwhile.
#[tokio::test(start_paused = true)]
async fn a_repair_outvotes_no_replica() {
    let store = TieredCluster::start(1).await;
    store.put_rare().await;
    store.forge_rare(1).await;
    store.damage_values(2, RARE);
    assert_eq!(verdicts(&store.verify_group(1).await), [Disputed, Damaged, Disputed]);
    store.cluster.stop_node(3).await;
    eventually_within(TIMEOUT, "n2 has the only copy on offer", async || {
        (store.stats(2).damaged_files == 0).then_some(())
    })
    .await;
    store.cluster.start_ready(3).await;
    assert_eq!(verdicts(&store.verify_group(1).await), [Disputed; 3]);
    store.cluster.restart_node(2).await;
    assert_eq!(verdicts(&store.verify_group(1).await), [Disputed; 3]);
}

/// A replica reads a peer's value although its disk cannot record that.
#[tokio::test(start_paused = true)]
async fn a_full_disk_fails_no_read_from_a_peer() {
    let store = TieredCluster::start(1).await;
    store.put_rare().await;
    store.cluster.stop_node(3).await;
    sleep(Duration::from_secs(10)).await;
    store.damage_values(2, RARE);
    store.cluster.disk(2).fail_next_cell_write("provenance-1", DiskFault::Full);
    let report = store.verify_group(1).await;
    assert_eq!(verdicts(&report)[0], Intact, "only the hash of n2 gives n1 a majority: {report:?}");
}

/// A replica that has caught up by a snapshot outvotes no other, even after a restart, until its node has had it confirmed.
#[tokio::test(start_paused = true)]
async fn a_snapshot_votes_once_it_is_confirmed() {
    let store = TieredCluster::start(1).await;
    store.cluster.replace_disk(3).await;
    eventually_within(TIMEOUT, "n3 has a snapshot", async || {
        store.cluster.disk(3).read_cell("provenance-1").unwrap()
    })
    .await;
    sleep(Duration::from_secs(30)).await;
    assert_eq!(store.cluster.lacking(TIMEOUT, |group| group.voters.len() == 3).await, []);
    store.cluster.restart_node(3).await;
    store.put_rare().await;
    let intact = read_files(&store.cluster.disk(2));
    store.forge_rare(2).await;
    assert_eq!(verdicts(&store.verify_group(1).await), [Disputed; 3]);

    for (name, content) in intact {
        replace_file(&store.cluster.disk(2), &name, &content).await;
    }
    sleep(Duration::from_secs(600)).await;
    store.forge_rare(2).await;
    assert_eq!(verdicts(&store.verify_group(1).await), [Intact, Diverged, Intact]);
}

/// Whichever replica stays, it repairs its unnoticed damage before the others go.
#[tokio::test(start_paused = true)]
async fn the_last_replica_is_verified() {
    let store = TieredCluster::start(1).await;
    let rare = |node: u64| [b'A' + node as u8; VALUE_BYTES];
    for node in NODES {
        store.client.put(node.to_string(), rare(node)).await.unwrap();
    }
    store.evict_all(&NODES).await;
    NODES.into_iter().for_each(|node| store.damage_values(node, &rare(node)));
    store.request(1, Method::PUT, "replicas", r#"{"replicas":1}"#).await;
    assert_eq!(store.cluster.lacking(TIMEOUT, |group| group.voters.len() == 1).await, []);
    for node in NODES {
        assert_eq!(store.client.get(node.to_string()).await.unwrap().unwrap().bytes, rare(node)[..]);
    }
}

/// A move copies no shard from a diverged leader.
#[tokio::test(start_paused = true)]
async fn a_move_verifies_its_source() {
    let store = TieredCluster::start(2).await;
    let (_, shard) = store.put_rare().await;
    store.forge_rare(store.leader().await).await;
    store.request(1, Method::POST, &format!("shards/{}/move", shard.0), r#"{"to":2}"#).await;
    eventually_within(TIMEOUT, "the move is aborted", async || {
        store.request(1, Method::GET, "map", "").await["setbacks"]
            .to_string()
            .contains("differs")
            .then_some(())
    })
    .await;
    assert!(matches!(store.source_state(shard), ShardState::Serving { .. }));
}

/// A source's new leader resumes no copy unless the others confirm its state.
#[tokio::test(start_paused = true)]
async fn a_move_verifies_a_new_source_leader() {
    let store = TieredCluster::start(2).await;
    let ((name, shard), leader) = (store.put_rare().await, store.leader().await);
    let follower = leader % 3 + 1;
    store.forge_rare(follower).await;
    store.begin_slow_move(&name, shard).await;
    sleep(Duration::from_secs(15)).await;
    let is_refused = async |cluster: &Cluster| {
        let (_, map) = cluster.ask_node(follower, Method::GET, "/v1/cluster/map", "").await;
        map["setbacks"].to_string().contains("differ")
    };
    assert!(!is_refused(&store.cluster).await);
    store.cluster.stop_node(leader).await;
    eventually_within(TIMEOUT, "the move is aborted", async || {
        is_refused(&store.cluster).await.then_some(())
    })
    .await;
}

/// A shard moves with a value that every member has lost, wherever each has cut it, and back. The value stays lost, and is not zeros.
#[tokio::test(start_paused = true)]
async fn a_shard_moves_with_its_lost_value() {
    let store = TieredCluster::start(2).await;
    let (name, shard) = store.put_rare().await;
    // Only the third replica writes the tail to a file.
    [1, 2].into_iter().for_each(|node| store.cluster.node(node).limit_value_memory(1 << 20));
    store.client.append(&name, [b'+'; 100]).await.unwrap();
    store.evict_all(&[3]).await;
    NODES.into_iter().for_each(|node| store.damage_values(node, RARE));
    let lost = store.confirm(1, &name).await.unwrap().unwrap();
    let path = format!("shards/{}/move", shard.0);
    store.request(1, Method::POST, &path, r#"{"to":2}"#).await;
    store.wait_for_source(shard, |state| matches!(state, ShardState::Dropped { .. })).await;
    for node in NODES {
        store.cluster.restart_node(node).await;
    }
    let error = store.client.get(&name).await.unwrap_err().to_string();
    assert!(error.contains("without its bytes"), "{error}");
    assert_eq!(store.list_lost(2).await.0, [name.as_str()]);
    assert_eq!(verdicts(&store.verify_group(2).await), [Damaged; 3]);

    store.request(1, Method::POST, &path, r#"{"to":1}"#).await;
    store.wait_for_source(shard, |state| matches!(state, ShardState::Serving { .. })).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(store.confirm(1, &name).await.unwrap(), Some(lost.clone()));
    store.client.delete_if(&name, lost.unchanged).await.unwrap();
    store.verify().await;
    store.until("no damage is left", || NODES.iter().all(|node| store.stats(*node).damaged_files == 0)).await;
}

/// A shard stays while a member that is down may have the last copy of a value.
#[tokio::test(start_paused = true)]
async fn a_move_leaves_no_last_copy_behind() {
    let store = TieredCluster::start(2).await;
    let (name, shard) = store.put_rare().await;
    store.cluster.stop_node(3).await;
    [1, 2].into_iter().for_each(|node| store.damage_values(node, RARE));
    sleep(Duration::from_secs(10)).await;
    store.request(1, Method::POST, &format!("shards/{}/move", shard.0), r#"{"to":2}"#).await;
    sleep(Duration::from_secs(60)).await;
    assert!(matches!(store.source_state(shard), ShardState::Serving { .. }));
    store.cluster.start_node(3).await;
    store.verify().await;
    assert_eq!(store.client.get(&name).await.unwrap().unwrap().bytes, RARE);
}

/// The source keeps a shard as long as the destination cannot read it back.
#[tokio::test(start_paused = true)]
async fn a_move_verifies_its_destination() {
    let store = TieredCluster::start(2).await;
    let (name, shard) = store.put_rare().await;
    store.begin_slow_move(&name, shard).await;
    sleep(Duration::from_secs(35)).await;
    NODES.into_iter().for_each(|node| store.damage_values(node, RARE));
    store.wait_for_source(shard, |state| matches!(state, ShardState::Frozen { .. })).await;
    sleep(Duration::from_secs(20)).await;
    assert!(matches!(store.source_state(shard), ShardState::Frozen { .. }));
    store.client.put(&name, "again").await.unwrap();
    store.wait_for_source(shard, |state| matches!(state, ShardState::Dropped { .. })).await;
}
