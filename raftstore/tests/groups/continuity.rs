//! Disks that were put back from an older copy: the others remember how far they were, and no replica there
//! votes or acknowledges any more.

use crate::cluster::{AGREEMENT, Cluster, ELECTION, MS, SECOND, Settings, address_of, eventually};
use crate::membership::{Change, make, settled, welcome};
use crate::power::{Death, lost_or_done};
use proto::NodeId;
use raftstore::{Disk, FatalNodeError, RaftMemberAddresses, SimulatedDisk, random, reset_disk};
use rand::RngExt;
use std::sync::Arc;
use std::time::Duration;
use test_support::rounds;
use tokio::time::{sleep, timeout};

/// After this time, a node has persisted what it learned about its peers' disks.
const REMEMBERED: Duration = Duration::from_secs(31);

/// When the copy is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copied {
    /// While the node is stopped, as a backup is.
    Stopped,
    /// While it runs, as a machine's snapshot is.
    Running,
}

/// In which order the nodes are started on what they have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    /// Only the one that was put back.
    OneAlone,
    /// It and the leader, which has lost its own picture of its followers.
    AfterTheLeader,
    /// All at once.
    Together,
    /// It a good while before the others.
    First,
}

/// Waits until a node reports why its replicas are inactive, and that the reason is `what`.
async fn doubts(cluster: &Cluster, node: u64, what: &str) {
    doubts_within(cluster, node, what, ELECTION).await;
}

async fn doubts_within(cluster: &Cluster, node: u64, what: &str, within: Duration) {
    let doubt = || cluster.node(node).host.doubt().filter(|doubt| doubt.contains(what));
    eventually(&format!("n{node} doubts its disk: {what}"), within, doubt).await;
}

/// Replaces two voters by n4 and n5, one after the other.
async fn replace_by_newcomers(cluster: &mut Cluster, voters: &[u64]) {
    for (&old, new) in voters.iter().zip([4, 5]) {
        cluster.boot(new).await.unwrap();
        welcome(cluster, new).await;
        make(cluster, Change::Remove(old)).await;
    }
}

/// In a cluster of three whose third member was partitioned when the last write was acknowledged, a follower's disk rollback
/// is detected in every startup order, before the follower could help elect the third member without that write. Once wiped,
/// it rejoins as a learner and is promoted like any other.
#[tokio::test(start_paused = true)]
async fn an_older_copy_does_not_vote() {
    let orders = [Order::OneAlone, Order::AfterTheLeader, Order::Together, Order::First];
    let all =
        [Copied::Stopped, Copied::Running].into_iter().flat_map(|copied| orders.map(|order| (copied, order)));
    for (seed, (copied, order)) in (2500..).zip(all) {
        let (mut cluster, leader) = Cluster::with_leader(Settings::new(3, seed)).await;
        let (old, behind) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        let copy = match copied {
            Copied::Running => cluster.rack.disk(old).duplicate().crash(seed),
            Copied::Stopped => {
                cluster.stop(old).await;
                let copy = cluster.rack.disk(old).duplicate();
                cluster.boot(old).await.unwrap();
                copy
            }
        };
        cluster.write_all().await;
        sleep(SECOND).await;
        cluster.isolate(behind);
        let ordinal = cluster.propose(leader, cluster.fresh("acknowledged")).await.unwrap();
        sleep(REMEMBERED).await;
        cluster.kill(old);
        cluster.rack.replace_disk(old, copy);

        match order {
            Order::OneAlone => {}
            Order::AfterTheLeader => cluster.restart(leader).await,
            Order::Together | Order::First => cluster.kill_all(),
        }
        cluster.connect(behind);
        cluster.boot(old).await.unwrap();
        if order == Order::First {
            sleep(2 * ELECTION).await;
            doubts(&cluster, old, "waits for").await;
        }
        cluster.boot_all().await;
        doubts(&cluster, old, "older copy").await;
        cluster.leader_of_members(&[leader, behind]).await;
        assert_eq!(cluster.write().await, ordinal + 1, "{copied:?}, {order:?}");

        // The third is no further than before, and there is no other voter with which it would be a majority.
        cluster.isolate(behind);
        cluster.kill(leader);
        cluster.connect(behind);
        sleep(2 * ELECTION).await;
        assert_eq!(cluster.leaders(), [0; 0], "{copied:?}, {order:?}");
        cluster.boot(leader).await.unwrap();
        cluster.leader_of_members(&[leader, behind]).await;

        cluster.kill(old);
        let disk: Arc<dyn Disk> = Arc::new(cluster.rack.disk(old));
        reset_disk(&disk).await.unwrap();
        cluster.open_as_learner_from_now_on(old);
        cluster.boot(old).await.unwrap();
        make(&cluster, Change::Remove(old)).await;
        welcome(&cluster, old).await;
        settled(&cluster, &[1, 2, 3], &[]).await;
        assert_eq!(cluster.node(old).host.doubt(), None);
        cluster.kill(behind);
        cluster.write_all().await;
        cluster.boot(behind).await.unwrap();
        cluster.settle().await;
        cluster.end().await;
    }
}

/// A leader's disk rollback is detected too: its followers remember the writes for which it counted itself in the quorum.
#[tokio::test(start_paused = true)]
async fn a_leader_that_is_put_back_is_known() {
    let (mut cluster, old) = Cluster::with_leader(Settings::new(3, 2520)).await;
    let (with, behind) = (old % 3 + 1, (old + 1) % 3 + 1);
    let copy = cluster.rack.disk(old).duplicate().crash(1);
    cluster.isolate(behind);
    let ordinal = cluster.propose(old, cluster.fresh("acknowledged")).await.unwrap();
    sleep(2 * SECOND).await;
    cluster.kill(old);
    cluster.rack.replace_disk(old, copy);
    cluster.connect(behind);
    cluster.boot(old).await.unwrap();
    doubts(&cluster, old, "older copy").await;
    cluster.leader_of_members(&[with, behind]).await;
    assert_eq!(cluster.write().await, ordinal + 1);
    cluster.check();
    cluster.end().await;
}

/// Two copies that have started more often and written more than their originals are still known to the third node, whose log
/// they leave alone.
#[tokio::test(start_paused = true)]
async fn a_majority_does_not_outgrow_its_witness() {
    for restarts in [0, 1] {
        let (mut cluster, _) = Cluster::with_leader(Settings::new(3, 2525)).await;
        sleep(2 * SECOND).await;
        let copies = [1, 2].map(|node| (node, cluster.rack.disk(node).duplicate().crash(1)));
        for _ in 0..restarts {
            cluster.kill_all();
            cluster.boot_all().await;
        }
        cluster.write_all().await;
        sleep(REMEMBERED).await;
        let intact = cluster.status(3).last_index;
        cluster.kill_all();
        copies.into_iter().for_each(|(node, copy)| cluster.rack.replace_disk(node, copy));
        for _ in 0..12 {
            cluster.kill_all();
            cluster.boot(1).await.unwrap();
            cluster.boot(2).await.unwrap();
            sleep(AGREEMENT).await;
        }
        assert!(cluster.status(1).last_index > intact, "each election adds an entry");
        cluster.boot(3).await.unwrap();
        for node in [1, 2] {
            doubts(&cluster, node, "older copy").await;
        }
        sleep(ELECTION).await;
        assert_eq!(cluster.status(3).last_index, intact);
        cluster.end().await;
    }
}

/// No crash makes a disk an older copy of itself, whenever it comes: in the midst of writes, or at whichever sync of a
/// start.
#[tokio::test(start_paused = true)]
async fn a_crash_is_no_older_copy() {
    for seed in 0..rounds(20, 4) {
        let mut cluster = Cluster::start(Settings::new(3, 2530 + seed)).await;
        cluster.write_all().await;
        for round in 0..12 {
            let node = random().random_range(1..=3);
            for up in cluster.up() {
                drop(
                    timeout(random().random_range(1..300) * MS, cluster.propose(up, cluster.fresh("w")))
                        .await,
                );
            }
            cluster.kill(node);
            if round % 2 == 0 {
                cluster.rack.arm(round / 2, lost_or_done(round / 2), &[node], &[node], seed);
                let started = cluster.boot(node).await;
                sleep(SECOND).await;
                cluster.rack.disarm();
                if cluster.rack.blown() && started.is_ok() {
                    cluster.lay_out(node);
                }
            }
            if !cluster.up().contains(&node) {
                cluster.boot(node).await.unwrap();
            }
            cluster.write_all().await;
            for up in cluster.up() {
                let doubt = cluster.node(up).host.doubt();
                assert!(doubt.is_none(), "seed {seed}, round {round}: n{up}: {doubt:?}");
            }
        }
        cluster.settle().await;
        cluster.end().await;
    }
}

/// A replica all of whose fellow voters were replaced while its node was off, and are gone for good, comes back: those that
/// came after them vouch for its disk.
#[tokio::test(start_paused = true)]
async fn later_voters_vouch_for_a_disk() {
    let mut cluster = Cluster::start(Settings::new(3, 2560)).await;
    cluster.write_all().await;
    let off = cluster.leader().await % 3 + 1;
    cluster.stop(off).await;
    let gone: Vec<u64> = cluster.up();
    replace_by_newcomers(&mut cluster, &gone).await;
    settled(&cluster, &[off, 4, 5], &[]).await;
    gone.iter().for_each(|&old| cluster.kill(old));
    let ordinal = cluster.write().await;

    cluster.boot(off).await.unwrap();
    // Its node knows the others from the cluster's map.
    [4, 5].into_iter().for_each(|node| cluster.node(off).host.locate(NodeId(node), &address_of(node).peer));
    cluster.applied(&[off], ordinal + 1, 3 * AGREEMENT).await;
    cluster.kill(4);
    cluster.leader_of_members(&[off, 5]).await;
    assert_eq!(cluster.write().await, ordinal + 1);
    cluster.check();
    cluster.end().await;
}

/// Voters added later do not vouch for a disk restored from a copy that predates them: the node reported its position to
/// them while they were voters together.
#[tokio::test(start_paused = true)]
async fn later_voters_know_an_older_copy() {
    let mut cluster = Cluster::start(Settings::new(3, 2570)).await;
    cluster.write_all().await;
    let old = cluster.leader().await % 3 + 1;
    let copy = cluster.rack.disk(old).duplicate().crash(1);
    let gone: Vec<u64> = cluster.up().into_iter().filter(|node| *node != old).collect();
    replace_by_newcomers(&mut cluster, &gone).await;
    settled(&cluster, &[old, 4, 5], &[]).await;
    sleep(2 * SECOND).await;
    gone.iter().for_each(|&former| cluster.kill(former));
    let leader = cluster.leader_of_members(&[old, 4, 5]).await;
    let (with, behind) = if leader == 4 { (4, 5) } else { (5, 4) };
    cluster.isolate(behind);
    let ordinal = cluster.write().await;
    cluster.kill(old);
    cluster.rack.replace_disk(old, copy);

    // Of those that remain, the one that lacks the last write and the older copy would be a majority.
    cluster.isolate(with);
    cluster.connect(behind);
    cluster.boot(old).await.unwrap();
    [4, 5].into_iter().for_each(|node| cluster.node(old).host.locate(NodeId(node), &address_of(node).peer));
    doubts_within(&cluster, old, "older copy", 2 * AGREEMENT).await;
    sleep(2 * ELECTION).await;
    assert!(!cluster.leaders().contains(&behind) && !cluster.leaders().contains(&old));
    cluster.connect(with);
    cluster.leader_of_members(&[4, 5]).await;
    assert_eq!(cluster.write().await, ordinal + 1);
    cluster.check();
    cluster.end().await;
}

/// A disk restored from when the node was a single-node cluster is detected as soon as it contacts another node of its
/// groups, or is contacted by one; the node stops, and stays inactive from its next start on.
#[tokio::test(start_paused = true)]
async fn a_copy_from_when_the_node_was_alone_is_known() {
    for finds_another in [false, true] {
        let mut cluster = Cluster::start(Settings::new(1, 2580)).await;
        cluster.write_all().await;
        let copy = cluster.rack.disk(1).duplicate().crash(1);
        for new in [2, 3] {
            cluster.boot(new).await.unwrap();
            cluster.node(new).host.advertise(&address_of(new).peer);
            welcome(&cluster, new).await;
        }
        settled(&cluster, &[1, 2, 3], &[]).await;
        let ordinal = cluster.write().await;
        sleep(2 * SECOND).await;
        cluster.kill(1);
        cluster.rack.replace_disk(1, copy);
        cluster.leader_of_members(&[2, 3]).await;

        if finds_another {
            cluster.isolate(1);
        }
        cluster.boot(1).await.unwrap();
        if finds_another {
            cluster.node(1).host.locate(NodeId(2), &address_of(2).peer);
            cluster.connect(1);
        }
        let fatal = cluster.node(1).failure(ELECTION).await;
        assert!(matches!(fatal, Some(FatalNodeError::Outdated { .. })), "{finds_another}: {fatal:?}");
        cluster.restart(1).await;
        doubts(&cluster, 1, "older copy").await;
        sleep(2 * ELECTION).await;
        assert!(!cluster.leaders().contains(&1), "{finds_another}");
        cluster.leader_of_members(&[2, 3]).await;
        assert_eq!(cluster.write().await, ordinal + 1, "{finds_another}");
        cluster.check();
        cluster.end().await;
    }
}

/// A witness that restarted and lost its unpersisted state receives its peers' disk positions again, even if nothing is
/// written meanwhile.
#[tokio::test(start_paused = true)]
async fn a_witness_that_has_forgotten_is_told_again() {
    let (mut cluster, old) = Cluster::with_leader(Settings::new(3, 2590)).await;
    let (witness, off) = (old % 3 + 1, (old + 1) % 3 + 1);
    sleep(REMEMBERED).await;
    let copy = cluster.rack.disk(old).duplicate().crash(1);
    cluster.write_all().await;
    sleep(2 * SECOND).await;
    cluster.restart(witness).await;
    sleep(2 * SECOND).await;
    assert_eq!(cluster.leader().await, old, "nothing was written");
    cluster.isolate(off);
    cluster.kill(old);
    cluster.rack.replace_disk(old, copy);
    cluster.boot(old).await.unwrap();
    doubts(&cluster, old, "older copy").await;
    cluster.end().await;
}

/// A single-node cluster keeps working with new groups after its address has changed.
#[tokio::test(start_paused = true)]
async fn a_node_alone_may_move() {
    let cluster = Cluster::start(Settings::new(1, 2600)).await;
    cluster.leader().await;
    let moved = RaftMemberAddresses { peer: "elsewhere:1".into(), ..address_of(1) };
    cluster.group(1).set_address(NodeId(1), &moved, SECOND).await.unwrap();
    assert!(cluster.node(1).host.is_vouched());
    cluster.end().await;
}

/// A node that is a cluster by itself has no other to ask, and serves what its disk holds, whichever disk that is.
#[tokio::test(start_paused = true)]
async fn a_node_alone_asks_nobody() {
    let mut cluster = Cluster::start(Settings::new(1, 2550)).await;
    cluster.write_all().await;
    cluster.stop(1).await;
    let copy: SimulatedDisk = cluster.rack.disk(1).duplicate();
    cluster.boot(1).await.unwrap();
    cluster.write_all().await;
    cluster.kill_by(1, Death::Abrupt);
    cluster.rack.replace_disk(1, copy);
    cluster.boot(1).await.unwrap();
    cluster.leader().await;
    assert_eq!(cluster.read(1).await, Ok(1));
    cluster.end().await;
}
