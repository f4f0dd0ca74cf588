//! Opening and dropping groups while their node keeps running.

use crate::cluster::{
    AGREEMENT, Cluster, ELECTION, G, MS, SECOND, Settings, address_of, open_alone, wait_until,
};
use crate::journal::Journal;
use crate::membership::Change;
use crate::truth::Truth;
use common::btree::CollectBTree;
use futures_util::FutureExt;
use proto::{GroupId, NodeId};
use raftstore::{DiskFault, FatalNodeError, Group, Host, InterruptedOperationOutcome, MemberError, RaftRole};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use tokio::time::{sleep, timeout};

/// A group beside the cluster's own, of the first node alone.
const EXTRA: GroupId = GroupId(7);

async fn open(host: &Host, group: GroupId) -> Result<Group<Journal>, FatalNodeError> {
    host.open_group(group, Journal::factory(&Arc::default())).await
}

/// Opens [`EXTRA`] on a node and makes the node its only member.
async fn found(host: &Host) -> Group<Journal> {
    open_alone(host, EXTRA, Journal::factory(&Arc::default())).await
}

/// A group that is dropped while its snapshot is being made stays dropped: neither the manifest nor a table
/// of the snapshot comes after it, and a restart finds nothing of it.
#[tokio::test(start_paused = true)]
async fn a_snapshot_under_way_does_not_bring_a_dropped_group_back() {
    let mut cluster = Cluster::start(Settings::new(1, 160).with_snapshots()).await;
    cluster.leader().await;
    let host = cluster.node(1).host.clone();
    let group = found(&host).await;
    let parts = || cluster.rack.tables(1, &format!("snap-{EXTRA}-"));
    // Each step of the snapshot takes a while: its part, the part's end, the manifest.
    cluster.rack.disk(1).set_sync_delay(SECOND);
    group.propose(format!("writer/{}", "x".repeat(1_000)).into()).await.unwrap();
    wait_until("a snapshot is begun", 30 * SECOND, || !parts().is_empty()).await;
    assert_eq!(group.status().snapshot_index, None);
    host.drop_group(EXTRA).await.unwrap();
    cluster.rack.disk(1).set_sync_delay(MS);
    sleep(30 * SECOND).await;
    cluster.write().await;
    cluster.write().await;
    assert_eq!(host.stored_groups(), [G]);
    assert_eq!(parts(), BTreeSet::new());

    drop((group, host));
    cluster.restart(1).await;
    cluster.leader().await;
    assert_eq!(cluster.node(1).host.stored_groups(), [G]);
    cluster.settle().await;
    cluster.end().await;
}

/// A group that was dropped may be opened again on the same node: as a new replica, which knows nothing of
/// the old one and outlives a restart as any other.
#[tokio::test(start_paused = true)]
async fn a_dropped_group_may_be_opened_again() {
    let mut cluster = Cluster::start(Settings::new(1, 161).with_snapshots()).await;
    cluster.leader().await;
    let host = cluster.node(1).host.clone();
    for life in 1..=3_u64 {
        let group = found(&host).await;
        assert_eq!(group.read(Journal::len).await.unwrap(), 0);
        for number in 0..20 * life {
            group.propose(format!("writer{life}/{number}").into()).await.unwrap();
        }
        wait_until("a snapshot is made", AGREEMENT, || group.status().snapshot_index.is_some()).await;
        if life < 3 {
            host.drop_group(EXTRA).await.unwrap();
            assert_eq!(host.stored_groups(), [G]);
        }
    }
    drop(host);
    cluster.restart(1).await;
    let group = open(&cluster.node(1).host, EXTRA).await.unwrap();
    group.wait_for_leader(ELECTION).await.unwrap();
    assert_eq!(group.read(Journal::len).await.unwrap(), 60);
    cluster.settle().await;
    drop(group);
    cluster.end().await;
}

/// A member that was removed, dropped its replica and is taken in again catches up from nothing.
#[tokio::test(start_paused = true)]
async fn a_removed_member_may_come_back() {
    let (cluster, leader) = Cluster::with_leader(Settings::new(3, 162)).await;
    let away = leader % 3 + 1;
    let members = |without: Option<u64>| -> BTreeSet<NodeId> {
        let nodes = cluster.nodes().into_iter().filter(|&node| Some(node) != without);
        nodes.map(NodeId).collect_set()
    };
    cluster.group(leader).change_voters(&members(Some(away)), AGREEMENT).await.unwrap();
    let host = &cluster.node(away).host;
    host.drop_group(G).await.unwrap();
    assert_eq!(host.stored_groups(), []);
    let count = cluster.write().await + 1;
    let again = host.open_learner(G, Journal::factory(cluster.truth())).await.unwrap();
    assert_eq!(again.read_stale(Journal::len), 0);
    cluster.group(leader).add_learner(NodeId(away), &cluster.member(away), AGREEMENT).await.unwrap();
    cluster.group(leader).change_voters(&members(None), AGREEMENT).await.unwrap();
    wait_until("the new replica catches up", AGREEMENT, || again.read_stale(Journal::len) >= count).await;
    assert!(again.status().voters.contains(&NodeId(away)));
    cluster.check();
    drop(again);
    cluster.end().await;
}

fn refused<T>(result: Result<T, FatalNodeError>, reason: &str) {
    match result.map(|_| ()) {
        Err(FatalNodeError::Group { group: EXTRA, why }) => assert!(why.contains(reason), "{why}"),
        other => panic!("it is refused, because {reason}: {other:?}"),
    }
}

/// If two callers open a group concurrently, one is rejected before anything is created for it, and the other is unaffected.
/// A caller that failed to open it may retry.
#[tokio::test(start_paused = true)]
async fn a_group_is_opened_by_one_at_a_time() {
    let cluster = Cluster::start(Settings::new(1, 163)).await;
    cluster.leader().await;
    let host = cluster.node(1).host.clone();
    let second = Arc::new(Mutex::new(None));
    let first = {
        let (second, host, truth) = (second.clone(), host.clone(), Arc::new(Truth::default()));
        // The second comes in the midst of the first's opening: when its machine is made.
        let machine = move || {
            let never = || -> Journal { panic!("no second machine is made") };
            let opened = host.open_group(EXTRA, never).now_or_never();
            second.lock().unwrap().replace(opened.expect("it is refused at once"));
            Journal::new(truth.clone())
        };
        cluster.node(1).host.open_group(EXTRA, machine).await.unwrap()
    };
    refused(second.lock().unwrap().take().unwrap(), "being opened");
    first.bootstrap(&BTreeMap::from([(host.node(), address_of(1))])).await.unwrap();
    first.wait_for_leader(ELECTION).await.unwrap();
    refused(open(&host, EXTRA).await, "runs on this node already");
    host.drop_group(EXTRA).await.unwrap();

    assert!(
        AssertUnwindSafe(host.open_group(EXTRA, || -> Journal { panic!("no machine") }))
            .catch_unwind()
            .await
            .is_err()
    );
    found(&host).await;
    cluster.settle().await;
    drop((first, host));
    cluster.end().await;
}

/// A group that is being dropped cannot be opened or dropped by another caller; if the drop is cancelled halfway, the group
/// cannot be opened until it is dropped completely.
#[tokio::test(start_paused = true)]
async fn a_group_is_dropped_by_one_at_a_time() {
    let cluster = Cluster::start(Settings::new(1, 164)).await;
    cluster.leader().await;
    let host = &cluster.node(1).host;
    cluster.rack.disk(1).set_sync_delay(100 * MS);
    drop(found(host).await);
    let (dropped, again, opened) =
        tokio::join!(host.drop_group(EXTRA), host.drop_group(EXTRA), open(host, EXTRA));
    dropped.unwrap();
    refused(again, "being opened or dropped");
    refused(opened, "being opened or dropped");
    assert_eq!(host.stored_groups(), [G]);

    drop(found(host).await);
    assert!(timeout(MS, host.drop_group(EXTRA)).await.is_err());
    refused(open(host, EXTRA).await, "runs on this node already");
    host.drop_group(EXTRA).await.unwrap();
    assert_eq!(found(host).await.read(Journal::len).await.unwrap(), 0);
    cluster.settle().await;
    cluster.end().await;
}

/// Cancelling a drop while the replica's core waits for its disk is safe: the replica stops once the disk responds, the node
/// keeps running, and the drop may be repeated.
#[tokio::test(start_paused = true)]
async fn a_drop_given_up_half_way_harms_nobody() {
    let (cluster, leader) = Cluster::with_leader(Settings::new(3, 165)).await;
    let (next, stuck) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    // Its core holds on until its vote for the next leader is durable.
    cluster.rack.disk(stuck).set_sync_delay(20 * SECOND);
    cluster.group(leader).hand_over(Some(NodeId(next)), SECOND).await.unwrap();
    let host = cluster.node(stuck).host.clone();
    assert!(timeout(SECOND, host.drop_group(G)).await.is_err());
    assert_ne!(cluster.status(stuck).role, RaftRole::Stopped);
    wait_until("the replica stops", 60 * SECOND, || cluster.status(stuck).role == RaftRole::Stopped).await;
    let failure = cluster.node(stuck).failure(ELECTION).await;
    assert!(failure.is_none(), "the node fails: {failure:?}");
    host.drop_group(G).await.unwrap();
    assert_eq!(host.stored_groups(), []);
    drop(host);
    cluster.write().await;
    cluster.end().await;
}

/// A replica is counted as dropped before anything of it is forgotten, also where the disk was full at the
/// first attempt: whenever the power goes in the second, the group does not take the next replica for it.
#[tokio::test(start_paused = true)]
async fn a_dropped_replica_is_counted_before_it_is_forgotten() {
    let mut forgotten = 0;
    for at in 0..3 {
        let (mut cluster, leader) = Cluster::with_leader(Settings::new(3, 166 + at)).await;
        let dropping = leader % 3 + 1;
        let host = cluster.node(dropping).host.clone();
        cluster.rack.disk(dropping).fail_next_cell_write("lives", DiskFault::Full);
        let failed = host.drop_group(G).await;
        assert!(matches!(failed, Err(FatalNodeError::Full(_))), "{failed:?}");
        cluster.rack.arm(at, InterruptedOperationOutcome::Lost, &[dropping], &[dropping], 2);
        let dropped = timeout(ELECTION, host.drop_group(G)).await;
        assert!(cluster.rack.blown(), "the power went in the midst of it: {dropped:?}");
        drop(host);
        cluster.rack.disarm();
        cluster.lay_out(dropping);
        cluster.open_as_learner_from_now_on(dropping);
        cluster.isolate(dropping);
        cluster.boot(dropping).await.unwrap();
        let host = cluster.node(dropping).host.clone();
        let is_forgotten = host.stored_groups().is_empty();
        cluster.connect(dropping);
        if is_forgotten {
            forgotten += 1;
            timeout(AGREEMENT, host.vouched()).await.unwrap();
            sleep(MS).await;
            let again = Change::Add(dropping, cluster.member(dropping));
            let leads = cluster.leader_of_members(&[leader]).await;
            let refused = again.ask(cluster.group(leads).clone(), SECOND).await;
            assert!(matches!(refused, Err(MemberError::Former { .. })), "at {at}: {refused:?}");
        }
        drop(host);
        cluster.end().await;
    }
    assert!(forgotten > 0, "the power never went after the replica was forgotten");
}
