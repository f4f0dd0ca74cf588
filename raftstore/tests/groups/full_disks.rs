//! Full disks: the node keeps working as far as it can, its group continues without it if necessary, and everything recovers
//! once space is free.

use crate::cluster::{
    AGREEMENT, Cluster, ELECTION, MS, SECOND, Settings, eventually, open_alone, wait_until,
};
use crate::shrinking::{Ballast, LADEN};
use bytes::Bytes;
use common::btree::CollectBTree;
use proto::NodeId;
use raftstore::{DiskFault, DiskSpaceMeasurement, Group, ProposeError};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use test_support::rounds;
use tokio::time::{Instant, sleep, timeout};

const MIB: u64 = 1 << 20;

const DISK_BYTES: u64 = 64 * MIB;

/// After this time every node knows which nodes reject new data.
const KNOWN: Duration = Duration::from_secs(4);

/// The space reserved on such a disk in addition to the next snapshot.
const RESERVE_BYTES: u64 = 8 * MIB;

/// Three nodes with small disks; one of them leads.
async fn small(seed: u64) -> (Cluster, u64) {
    small_with(Settings::new(3, seed)).await
}

async fn small_with(settings: Settings) -> (Cluster, u64) {
    let mut cluster = Cluster::prepare(settings);
    cluster.nodes().into_iter().for_each(|node| cluster.rack.disk(node).set_capacity(DISK_BYTES));

    cluster.boot_all().await;
    cluster.write_all().await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

/// Another program takes all that is free on these nodes' disks.
async fn fill(cluster: &Cluster, nodes: &[u64]) {
    nodes.iter().for_each(|&node| cluster.rack.disk(node).fill(u64::MAX));
    sleep(KNOWN).await;
}

fn give_back(cluster: &Cluster, nodes: &[u64]) {
    nodes.iter().for_each(|&node| cluster.rack.disk(node).fill(0));
}

/// Commits the given number of 64 KiB values, requesting admission from the leader for each.
async fn put(cluster: &Cluster, leader: u64, values: u64) -> Result<(), ProposeError> {
    for _ in 0..values {
        let command = cluster.fresh(&"v".repeat(64 << 10));
        let until = Instant::now() + AGREEMENT;
        let _admitted = cluster.group(leader).admit(command.len() as u64, until).await?;
        cluster.propose(leader, command).await?;
    }
    Ok(())
}

/// A follower whose disk is full takes nothing more, and neither stops nor holds its group up; once there is room it has
/// all that it missed.
#[tokio::test(start_paused = true)]
async fn a_group_goes_on_without_a_follower_that_has_no_room() {
    let (cluster, leader) = small(300).await;
    let full = leader % 3 + 1;
    fill(&cluster, &[full]).await;
    assert!(cluster.node(full).host.intake().refusal().is_some());
    let before = cluster.len(full);
    put(&cluster, leader, 100).await.unwrap();
    assert!(cluster.truth().len() >= before + 100 && cluster.len(full) < before + 50, "it waits");
    assert_eq!(cluster.leader().await, leader);
    assert!(cluster.node(full).failure(SECOND).await.is_none());
    give_back(&cluster, &[full]);
    cluster.applied(&[full], before + 100, 2 * AGREEMENT).await;
    cluster.settle().await;
    cluster.end().await;
}

/// Another program fills the disks while values are written: the ballast makes way before the log meets a full disk, so that
/// no node stops.
#[tokio::test(start_paused = true)]
async fn a_disk_filled_between_two_looks_stops_no_node() {
    let (cluster, leader) = small(301).await;
    put(&cluster, leader, 20).await.unwrap();
    cluster.nodes().into_iter().for_each(|node| cluster.rack.disk(node).fill(u64::MAX));
    let refused = put(&cluster, leader, 200).await;
    assert!(matches!(refused, Err(ProposeError::NoRoom { .. })), "{refused:?}");
    for node in cluster.nodes() {
        assert!(cluster.node(node).failure(SECOND).await.is_none(), "n{node}");
    }
    cluster.end().await;
}

/// A group whose data fills the disk of one follower, and of no other node.
struct Laden {
    cluster: Cluster,
    groups: BTreeMap<u64, Group<Ballast>>,
    leader: u64,
    full: u64,
}

impl Laden {
    /// Commits new data until the follower stops accepting it.
    async fn new(seed: u64) -> Self {
        let mut settings = Settings::new(3, seed);
        // Purging frees space in small steps.
        (settings.storage.segment_bytes, settings.storage.slack_bytes) = (MIB, MIB);
        let (cluster, _) = small_with(settings).await;
        let mut groups = BTreeMap::new();
        for node in cluster.nodes() {
            let group = cluster.node(node).host.open_group(LADEN, Ballast::default).await.unwrap();
            group.bootstrap(&cluster.members).await.unwrap();
            groups.insert(node, group);
        }
        let agreed = || {
            let known: BTreeSet<Option<NodeId>> = groups.values().map(Group::leader).collect_set();
            let NodeId(leader) = known.first().copied().flatten().filter(|_| known.len() == 1)?;
            groups[&leader].leads().then_some(leader)
        };
        let leader = eventually("a leader that all agree on", ELECTION, agreed).await;
        let laden = Self { cluster, groups, leader, full: leader % 3 + 1 };
        let DiskSpaceMeasurement { space, needed, .. } = laden.room();
        laden.cluster.rack.disk(laden.full).fill(space.room() - needed - 8 * MIB);
        for _ in 0..200 {
            laden.put(1).await;
            if laden.refuses() {
                return laden;
            }
        }
        panic!("the follower's disk is not full: {:?}", laden.room());
    }

    /// Commits so many values of 64 KiB, ten a second.
    async fn put(&self, values: u64) {
        for _ in 0..values {
            self.groups[&self.leader].propose(Bytes::from(vec![b'x'; 64 << 10])).await.unwrap();
            sleep(100 * MS).await;
        }
    }

    async fn end(self) {
        drop(self.groups);
        self.cluster.end().await;
    }

    fn room(&self) -> DiskSpaceMeasurement {
        self.cluster.node(self.full).host.disk_room().expect("the disk has an end")
    }

    fn refuses(&self) -> bool {
        self.cluster.node(self.full).host.intake().refusal().is_some()
    }

    /// Whether the follower holds all that its group has agreed on.
    fn has_caught_up(&self) -> bool {
        let applied = |node: u64| self.groups[&node].status().applied_index;
        applied(self.full) == applied(self.leader)
    }
}

/// A follower whose own data has filled its disk receives the delete that frees space there, although its group makes
/// progress without it.
#[tokio::test(start_paused = true)]
async fn a_full_follower_takes_the_delete_that_makes_room() {
    let laden = Laden::new(720).await;
    laden.put(4).await;
    assert!(laden.refuses());
    laden.groups[&laden.leader].propose(Bytes::from_static(b"drop")).await.unwrap();
    wait_until("it has all entries", AGREEMENT, || laden.has_caught_up()).await;
    wait_until("it has room again", 6 * AGREEMENT, || !laden.refuses()).await;
    assert!(laden.cluster.node(laden.full).failure(SECOND).await.is_none());
    laden.cluster.settle().await;
    laden.end().await;
}

/// Unlimited new data uses at most half of such a follower's reserve: the follower then waits, keeps running, and catches up
/// once space is free.
#[tokio::test(start_paused = true)]
async fn new_data_does_not_use_up_a_followers_reserve() {
    let laden = Laden::new(721).await;
    laden.put(150).await;
    let room = laden.room();
    assert!(!laden.has_caught_up(), "{room:?}");
    assert!(room.space.room() + MIB / 2 >= room.needed - RESERVE_BYTES / 2, "{room:?}");
    assert!(laden.cluster.node(laden.full).failure(SECOND).await.is_none());
    give_back(&laden.cluster, &[laden.full]);
    wait_until("it has all entries", 6 * AGREEMENT, || laden.has_caught_up()).await;
    laden.cluster.settle().await;
    laden.end().await;
}

/// A follower reaches the delete behind more puts than its reserve can bear, by a snapshot of what is left.
#[tokio::test(start_paused = true)]
async fn a_full_follower_skips_the_puts_that_its_reserve_cannot_bear() {
    let laden = Laden::new(726).await;
    laden.put(150).await;
    // The leader has room, and so no reason of its own to make a snapshot.
    laden.cluster.rack.disk(laden.leader).set_capacity(16 * DISK_BYTES);
    sleep(3 * AGREEMENT).await;
    assert!(!laden.has_caught_up(), "{:?}", laden.room());
    laden.groups[&laden.leader].propose(Bytes::from_static(b"drop")).await.unwrap();
    wait_until("it has all entries", 2 * AGREEMENT, || laden.has_caught_up()).await;
    wait_until("it has room again", 6 * AGREEMENT, || !laden.refuses()).await;
    laden.cluster.settle().await;
    laden.end().await;
}

/// When a second follower's disk fills up, the first does not take the backlog that it has no room for.
#[tokio::test(start_paused = true)]
async fn a_majority_of_full_disks_forces_no_backlog_on_a_follower() {
    let laden = Laden::new(727).await;
    laden.put(200).await;
    fill(&laden.cluster, &[6 - laden.leader - laden.full]).await;
    sleep(3 * AGREEMENT).await;
    assert!(!laden.has_caught_up(), "{:?}", laden.room());
    assert!(laden.cluster.node(laden.full).failure(SECOND).await.is_none());
    laden.end().await;
}

/// A follower that has waited for room for minutes in one group still agrees in another that needs it.
#[tokio::test(start_paused = true)]
async fn a_group_without_room_does_not_keep_another_from_its_follower() {
    let mut laden = Laden::new(723).await;
    let other = laden.cluster.leader().await;
    if other != laden.leader {
        let to = Some(NodeId(laden.leader));
        laden.cluster.group(other).hand_over(to, 2 * SECOND).await.unwrap();
    }
    laden.put(150).await;
    sleep(180 * SECOND).await;
    assert!(!laden.has_caught_up(), "{:?}", laden.room());
    let third = 6 - laden.leader - laden.full;
    laden.groups.remove(&third);
    laden.cluster.kill(third);
    laden.cluster.write_all().await;
    laden.end().await;
}

/// A follower without room that its group needed for a moment does not take all new data from then on.
#[tokio::test(start_paused = true)]
async fn a_moment_of_need_does_not_use_up_a_followers_reserve() {
    let laden = Laden::new(724).await;
    let third = 6 - laden.leader - laden.full;
    laden.cluster.isolate(third);
    laden.put(4).await;
    laden.cluster.connect(third);
    for _ in 0..150 {
        laden.groups[&laden.leader].propose(Bytes::from(vec![b'x'; 64 << 10])).await.unwrap();
    }
    let room = laden.room();
    assert!(room.space.room() + MIB / 2 >= room.needed - RESERVE_BYTES / 2, "{room:?}");
    assert!(laden.cluster.node(laden.full).failure(SECOND).await.is_none());
    laden.end().await;
}

/// A snapshot that found no room is made once the data that is left by then fits: it gives room back itself.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_waits_for_room_shrinks_with_its_data() {
    let mut settings = Settings::new(1, 725);
    settings.raft.snapshot_log_bytes_min = 16 * MIB;
    let mut cluster = Cluster::prepare(settings);
    let disk = cluster.rack.disk(1);
    disk.set_capacity(4 * DISK_BYTES);
    cluster.boot_all().await;
    cluster.leader().await;
    let host = cluster.node(1).host.clone();
    let group = open_alone(&host, LADEN, Ballast::default).await;
    // The data comes right after the room was measured, and another program takes that room before it is
    // again.
    disk.fill(MIB);
    let is_measured = || host.disk_room().is_some_and(|room| room.space.room() <= 4 * DISK_BYTES - MIB);
    wait_until("the room is measured", 3 * SECOND, is_measured).await;
    for _ in 0..24 {
        group.propose(Bytes::from(vec![b'x'; MIB as usize])).await.unwrap();
    }
    disk.fill(u64::MAX);
    sleep(5 * SECOND).await;
    assert_eq!(group.status().snapshot_index, None);
    group.propose(Bytes::from_static(b"drop")).await.unwrap();
    let is_short = || group.status().snapshot_index.is_some() && group.status().log_bytes < MIB;
    wait_until("the log is short again", AGREEMENT, is_short).await;
    assert!(cluster.node(1).failure(SECOND).await.is_none());
    drop((group, host));
    cluster.end().await;
}

/// A leader whose disk is full has another lead, and new data is taken there.
#[tokio::test(start_paused = true)]
async fn leadership_goes_where_there_is_room() {
    let (cluster, leader) = small(301).await;
    fill(&cluster, &[leader]).await;
    let successor = cluster.leader().await;
    assert_ne!(successor, leader);
    put(&cluster, successor, 20).await.unwrap();
    let refused = put(&cluster, leader, 1).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { .. })), "{refused:?}");
    give_back(&cluster, &[leader]);
    cluster.settle().await;
    cluster.end().await;
}

/// If most of a group's disks are full, new data is rejected with the reason before it enters the log. Operations that need
/// no space still work, and new data is accepted again once space is free.
#[tokio::test(start_paused = true)]
async fn without_room_on_most_disks_new_data_is_refused() {
    for leads in [true, false] {
        let (cluster, leader) = small(302).await;
        let other = leader % 3 + 1;
        let full = if leads { [leader, other] } else { [other, other % 3 + 1] };
        fill(&cluster, &full).await;
        let leader = cluster.leader().await;
        let last = cluster.status(leader).last_index;
        let refused = put(&cluster, leader, 1).await.unwrap_err();
        assert!(
            matches!(&refused, ProposeError::NoRoom { why, .. } if why.contains("disk is full")),
            "{refused:?}"
        );
        assert_eq!(cluster.status(leader).last_index, last, "nothing entered the log");
        cluster.write_many(50).await;
        assert_eq!(cluster.read(leader).await.unwrap(), cluster.truth().len());
        give_back(&cluster, &full);
        sleep(KNOWN).await;
        put(&cluster, cluster.leader().await, 1).await.unwrap();
        cluster.settle().await;
        cluster.end().await;
    }
}

/// A node that was killed on a full disk starts there, votes and agrees.
#[tokio::test(start_paused = true)]
async fn nodes_start_on_full_disks() {
    let (mut cluster, _) = small(303).await;
    fill(&cluster, &cluster.nodes()).await;
    cluster.write_all().await;
    cluster.kill_all();
    cluster.boot_all().await;
    cluster.write_all().await;
    let leader = cluster.leader().await;
    eventually("the node knows that its disk is full", AGREEMENT, || {
        cluster.node(leader).host.intake().refusal()
    })
    .await;
    give_back(&cluster, &cluster.nodes());
    sleep(KNOWN).await;
    put(&cluster, cluster.leader().await, 5).await.unwrap();
    cluster.settle().await;
    cluster.end().await;
}

/// A write to a full disk stops the node like any failed write; the node reports the lack of space, and resumes where it
/// stopped after a restart.
#[tokio::test(start_paused = true)]
async fn a_write_that_finds_no_room_ends_the_node_until_it_is_started_again() {
    let (mut cluster, leader) = small(304).await;
    cluster.rack.disk(leader).fail_write(0, DiskFault::Full);
    let lost = timeout(SECOND, cluster.propose(leader, cluster.fresh(&"v".repeat(64 << 10)))).await;
    assert!(!matches!(lost, Ok(Ok(_))) || cluster.truth().len() > 0);
    let fatal = cluster.node(leader).failure(5 * SECOND).await;
    assert!(
        matches!(&fatal, Some(raftstore::FatalNodeError::Full(why)) if why.contains("no storage space")),
        "{fatal:?}"
    );
    assert!(cluster.node(leader).host.has_run_full());
    cluster.restart(leader).await;
    cluster.settle().await;
    cluster.end().await;
}

/// Whichever log or snapshot write or sync runs out of space, the node keeps running or reports a full disk; after a restart
/// it has all acknowledged data.
#[tokio::test(start_paused = true)]
async fn any_call_may_find_no_room() {
    for call in 0..rounds(400, 60) {
        for at_sync in [true, false] {
            let mut cluster = Cluster::start(Settings::new(1, 305 + call).with_snapshots()).await;
            cluster.write().await;
            match at_sync {
                true => cluster.rack.disk(1).fail_sync(call, DiskFault::Full),
                false => cluster.rack.disk(1).fail_write(call, DiskFault::Full),
            }
            for _ in 0..call + 30 {
                let result = timeout(SECOND, cluster.propose(1, cluster.fresh("d"))).await;
                if !matches!(result, Ok(Ok(_))) {
                    break;
                }
            }
            if let Some(fatal) = cluster.node(1).failure(SECOND).await {
                assert!(cluster.node(1).host.has_run_full(), "{fatal}");
                cluster.restart(1).await;
            }
            cluster.settle().await;
            cluster.end().await;
        }
    }
}
