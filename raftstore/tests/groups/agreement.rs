//! Agreement: what is committed, by whom, at what cost, and what becomes of entries that were not.

use crate::cluster::{AGREEMENT, Cluster, MS, SECOND, Settings, without_effect};
use bytes::Bytes;
use common::sort::SortIndirect;
use futures_util::StreamExt;
use futures_util::future::join_all;
use proto::NodeId;
use raftstore::{ProposalStageDurations, ProposeError};
use std::cell::Cell;
use tokio::time::{Instant, sleep, timeout};

/// Commands get consecutive ordinals, and every replica applies each at its ordinal.
#[tokio::test(start_paused = true)]
async fn basic_agree() {
    let cluster = Cluster::start(Settings::new(5, 10)).await;
    cluster.leader().await;
    for ordinal in 0..3 {
        assert_eq!(cluster.write_all().await, ordinal);
    }
    cluster.settle().await;
}

/// A leader that returns rejects proposals for its earlier term, wherever they are in the queue, and commits the others.
#[tokio::test(start_paused = true)]
async fn a_proposal_for_an_earlier_term_has_no_effect() {
    let (cluster, leader) = Cluster::with_leader(Settings::new(3, 10)).await;
    let (group, other) = (cluster.group(leader), leader % 3 + 1);
    let (earlier, _) = group.term_and_leader();
    for (from, to) in [(leader, other), (other, leader)] {
        cluster.group(from).hand_over(Some(NodeId(to)), SECOND).await.unwrap();
        cluster.write_all().await;
    }
    let (current, _) = group.term_and_leader();
    let before = cluster.len(leader);
    let propose = |term| group.propose_in_term(term, vec![cluster.fresh("fenced"), cluster.fresh("fenced")]);
    let results = join_all([earlier, current, earlier, current].map(propose)).await;
    let replies = Vec::from_iter(results.into_iter().map(|result| result.map(|replies| replies.len())));
    let rejected = Err(ProposeError::NotLeader { group: group.id(), leader: None });
    assert_eq!(replies, [rejected.clone(), Ok(2), rejected, Ok(2)]);
    assert_eq!(cluster.write_all().await, before + 4);
}

/// Ten commands of 5 kB go over the wire once for each follower, and little else does.
#[tokio::test(start_paused = true)]
async fn rpc_bytes() {
    let cluster = Cluster::start(Settings::new(3, 11)).await;
    cluster.leader().await;
    cluster.write_all().await;
    let total = || {
        let pairs = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
        let bytes = |(from, to): (u64, u64)| cluster.rack.sent(from, to).bytes;
        pairs.into_iter().map(bytes).sum::<u64>()
    };
    let before = total();
    let leader = cluster.leader().await;
    let mut payload = 0;
    for number in 0..10 {
        let command = Bytes::from(format!("large/{number}/{}", "x".repeat(5_000)));
        payload += command.len() as u64;
        let ordinal = cluster.propose(leader, command).await.unwrap();
        cluster.applied(&[1, 2, 3], ordinal + 1, AGREEMENT).await;
    }
    let sent = total() - before;
    assert!(sent >= 2 * payload, "both followers are sent {payload} bytes, in {sent}");
    assert!(sent <= 3 * payload + 50_000, "{payload} bytes of commands took {sent} bytes");
    cluster.check();
}

/// The group makes progress without one follower; without both, nothing commits.
#[tokio::test(start_paused = true)]
async fn follower_failure() {
    let (cluster, leader) = Cluster::with_leader(Settings::new(3, 12)).await;
    let followers = cluster.others(leader);
    cluster.isolate(followers[0]);
    cluster.write_all().await;
    sleep(2 * SECOND).await;
    assert_eq!(cluster.leader().await, leader);
    cluster.write_all().await;
    cluster.isolate(followers[1]);
    no_commit(&cluster, leader).await;
    cluster.heal();
    cluster.settle().await;
}

/// A second leader takes over from the first; when it is lost too, nothing commits, on any node.
#[tokio::test(start_paused = true)]
async fn leader_failure() {
    let (cluster, first) = Cluster::with_leader(Settings::new(3, 13)).await;
    cluster.isolate(first);
    cluster.write_all().await;
    let second = cluster.leader().await;
    cluster.isolate(second);
    for node in cluster.nodes() {
        no_commit(&cluster, node).await;
    }
    cluster.heal();
    cluster.settle().await;
}

/// Nothing that is proposed on `node` commits within two seconds.
async fn no_commit(cluster: &Cluster, node: u64) {
    let before = cluster.truth().len();
    let result = timeout(2 * SECOND, cluster.propose(node, cluster.fresh("minority"))).await;
    assert!(!matches!(result, Ok(Ok(_))), "n{node} has no majority: {result:?}");
    assert_eq!(cluster.truth().len(), before);
}

/// A partitioned follower catches up when it reconnects, and continues with the others.
#[tokio::test(start_paused = true)]
async fn fail_agree() {
    let (cluster, leader) = Cluster::with_leader(Settings::new(3, 14)).await;
    let follower = leader % 3 + 1;
    cluster.isolate(follower);
    for pause in [0, 1, 0, 1] {
        sleep(pause * SECOND).await;
        cluster.write_all().await;
    }
    cluster.connect(follower);
    cluster.write_all().await;
    sleep(SECOND).await;
    cluster.write_all().await;
    assert_eq!(cluster.len(follower), 7);
    cluster.settle().await;
}

/// With three of five nodes gone nothing commits; when they return the group resumes, with a single order of commands.
#[tokio::test(start_paused = true)]
async fn fail_no_agree() {
    let (cluster, leader) = Cluster::with_leader(Settings::new(5, 15)).await;
    let gone: Vec<u64> = cluster.nodes().into_iter().filter(|&node| node != leader).take(3).collect();
    gone.iter().for_each(|&node| cluster.isolate(node));
    no_commit(&cluster, leader).await;
    gone.iter().for_each(|&node| cluster.connect(node));
    cluster.leader().await;
    cluster.write_all().await;
    cluster.write_all().await;
    cluster.settle().await;
}

/// Five commands proposed at once all commit, each once.
#[tokio::test(start_paused = true)]
async fn concurrent_starts() {
    let cluster = Cluster::start(Settings::new(3, 16)).await;
    let leader = cluster.leader().await;
    let proposals = (0..5).map(|_| cluster.propose(leader, cluster.fresh("c")));
    let mut ordinals: Vec<u64> = join_all(proposals).await.into_iter().map(Result::unwrap).collect();
    ordinals.sort_unstable();
    assert_eq!(ordinals, [0, 1, 2, 3, 4]);
    cluster.settle().await;
}

/// Entries that a partitioned leader accepted are overwritten when it rejoins: their proposers get an unknown outcome, never
/// success or a definite failure.
#[tokio::test(start_paused = true)]
async fn rejoin() {
    let (cluster, first) = Cluster::with_leader(Settings::new(3, 17).without_batching()).await;
    cluster.isolate(first);
    let lost: Vec<Bytes> = (0..3).map(|_| cluster.fresh("lost")).collect();
    let stranded: Vec<_> =
        lost.iter().map(|command| common::task::spawn(cluster.propose(first, command.clone()))).collect();
    cluster.write_all().await;
    let second = cluster.leader().await;
    assert_ne!(first, second);
    cluster.isolate(second);
    cluster.connect(first);
    cluster.write_all().await;
    cluster.connect(second);
    cluster.write_all().await;
    for proposal in stranded {
        let result = timeout(AGREEMENT, proposal).await.unwrap().unwrap();
        assert!(matches!(result, Err(raftstore::ProposeError::Unknown { .. })), "{result:?}");
    }
    assert!(lost.iter().all(|command| !cluster.truth().holds(command)), "no quorum ever held them");
    cluster.settle().await;
}

/// Of five replicas, minorities gather runs of fifty entries that no other replica has; reunited, the logs are brought
/// together within the time that an agreement may take.
#[tokio::test(start_paused = true)]
async fn backup() {
    let cluster = Cluster::start(Settings::new(5, 18).without_batching()).await;
    cluster.write_all().await;
    let mut stranded = Vec::new();
    let mut strand = |node: u64| {
        let run = (0..50).map(|_| common::task::spawn(cluster.propose(node, cluster.fresh("stranded"))));
        stranded.extend(run);
    };

    let first = cluster.leader().await;
    let companion = first % 5 + 1;
    cluster.split(&[first, companion]);
    strand(first);
    sleep(500 * MS).await;
    let second = cluster.leader().await;
    cluster.write_many(50).await;

    // Of the three that agreed, the leader and one more lose the third; the first two come back to it.
    let third = cluster.nodes().into_iter().find(|node| ![first, companion, second].contains(node)).unwrap();
    cluster.isolate(third);
    strand(second);
    sleep(500 * MS).await;
    cluster.heal();
    let partner =
        cluster.nodes().into_iter().find(|node| ![first, companion, second, third].contains(node)).unwrap();
    cluster.split(&[second, partner]);
    cluster.leader().await;
    cluster.write_many(50).await;

    cluster.heal();
    cluster.write_all().await;
    for proposal in stranded {
        timeout(AGREEMENT, proposal).await.expect("every proposal ends once all are back").unwrap().ok();
    }
    cluster.settle().await;
}

/// Calls between nodes are few: an election takes at most 30, ten entries at most 42, an idle second at most 60.
#[tokio::test(start_paused = true)]
async fn count() {
    let cluster = Cluster::start(Settings::new(3, 19)).await;
    let calls = || {
        let sent = cluster.nodes().into_iter().map(|node| {
            let sent = cluster.node(node).host.transport_stats().sent;
            sent.appends
                + sent.heartbeats
                + sent.votes
                + sent.pre_votes
                + sent.transfers
                + sent.snapshots
                + sent.snapshot_pieces
        });
        sent.sum::<u64>()
    };
    let leader = cluster.leader().await;
    let election = calls();
    assert!((1..=30).contains(&election), "an election took {election} calls");

    cluster.write_all().await;
    let before = calls();
    let proposals = (0..10).map(|_| cluster.propose(leader, cluster.fresh("c")));
    let results = join_all(proposals).await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    cluster.applied(&cluster.nodes(), 11, AGREEMENT).await;
    let entries = calls() - before;
    assert!((2..=42).contains(&entries), "ten entries took {entries} calls");

    let before = calls();
    sleep(SECOND).await;
    let idle = calls() - before;
    assert!((2..=60).contains(&idle), "an idle second took {idle} calls");
    cluster.check();
}

/// A refusal without effect is one: nothing that a follower, or a leader whose lease has run out, refuses is in any
/// log afterwards.
#[tokio::test(start_paused = true)]
async fn refusals_have_no_effect() {
    let (cluster, leader) = Cluster::with_leader(Settings::new(3, 20)).await;
    let follower = leader % 3 + 1;
    let result = cluster.propose(follower, cluster.fresh("follower")).await;
    assert!(without_effect(&result), "{result:?}");
    cluster.isolate(leader);
    sleep(3 * SECOND).await;
    let result = cluster.propose(leader, cluster.fresh("expired")).await;
    assert!(without_effect(&result), "the lease has run out: {result:?}");
    cluster.heal();
    cluster.settle().await;
    assert!(cluster.truth().refused() >= 2);
}

/// A command whose proposer has left before its turn came is not proposed: it would take the place of one
/// whose proposer waits.
#[tokio::test(start_paused = true)]
async fn what_nobody_waits_for_is_not_proposed() {
    let mut settings = Settings::new(3, 33).without_batching();
    settings.raft.entries_in_flight_max = 1;
    let (cluster, leader) = Cluster::with_leader(settings).await;
    cluster.isolate(leader);
    let [first, left, last] = ["first", "left", "last"].map(|writer| cluster.fresh(writer));
    let first = common::task::spawn(cluster.propose(leader, first));
    tokio::task::yield_now().await;
    let leaves = timeout(10 * MS, cluster.group(leader).propose(left.clone())).await;
    assert!(leaves.is_err(), "it waits behind the first");
    let last = common::task::spawn(cluster.propose(leader, last));
    cluster.connect(leader);
    first.await.unwrap().unwrap();
    last.await.unwrap().unwrap();
    assert!(!cluster.truth().holds(&left));
    cluster.settle().await;
}

/// Commands that are proposed together share entries, as many as one can carry, and each is answered in its place. One
/// that is too large is refused alone.
#[tokio::test(start_paused = true)]
async fn what_is_proposed_together_shares_entries() {
    let mut settings = Settings::new(3, 34);
    settings.raft.entry_commands_max = 4;
    settings.raft.command_bytes_max = 64;
    let cluster = Cluster::start(settings).await;
    cluster.write_all().await;
    let group = cluster.group(cluster.leader().await);
    let before = group.status().last_index;
    let mut commands: Vec<Bytes> = (0..10).map(|_| cluster.fresh("together")).collect();
    commands.insert(3, Bytes::from(vec![b'x'; 65]));
    let (began, entries) = (Instant::now(), Cell::new(0));
    let note = |took: ProposalStageDurations| {
        assert!(took.waiting + took.committing + took.applying <= began.elapsed(), "{took:?}");
        entries.set(entries.get() + 1);
    };
    let mut answers: Vec<_> = group.propose_all(commands.clone(), note).collect().await;
    assert_eq!(entries.get(), 3, "how long they took is told once for each entry");
    answers.sort_indirect_by_key(|(place, _)| *place);
    assert_eq!(answers.iter().map(|(place, _)| *place).collect::<Vec<_>>(), (0..11).collect::<Vec<_>>());
    let (_, too_large) = answers.remove(3);
    assert!(matches!(too_large, Err(ProposeError::TooLarge { bytes: 65, bytes_max: 64 })), "{too_large:?}");
    assert!(!cluster.truth().holds(&commands.remove(3)));
    let ordinals: Vec<Bytes> = answers.into_iter().map(|(_, answer)| answer.unwrap()).collect();
    assert!(
        ordinals.is_sorted() && commands.iter().all(|command| cluster.truth().holds(command)),
        "{ordinals:?}"
    );
    assert_eq!(group.status().last_index, before.map(|index| index + 3), "ten commands, four in an entry");
    cluster.settle().await;
}

/// Of commands that are proposed together as many wait as there is room for; the others are refused.
#[tokio::test(start_paused = true)]
async fn what_has_no_room_to_wait_is_refused() {
    let mut settings = Settings::new(3, 35);
    settings.raft.entries_in_flight_max = 1;
    settings.raft.entry_commands_max = 8;
    settings.raft.proposals_waiting_max = 4;
    let (cluster, leader) = Cluster::with_leader(settings).await;
    cluster.isolate(leader);
    let [first, waiting] = ["first", "waiting"].map(|writer| cluster.fresh(writer));
    let first = common::task::spawn(cluster.propose(leader, first));
    sleep(MS).await;
    let waiting = common::task::spawn(cluster.propose(leader, waiting));
    sleep(MS).await;
    let commands: Vec<Bytes> = (0..4).map(|_| cluster.fresh("together")).collect();
    let group = cluster.group(leader);
    let proposed = group.propose_all(commands.clone(), |_| {}).collect::<Vec<_>>();
    let reconnect = async {
        sleep(MS).await;
        cluster.connect(leader);
    };
    let (answers, ()) = tokio::join!(proposed, reconnect);
    first.await.unwrap().unwrap();
    waiting.await.unwrap().unwrap();
    for (place, answer) in answers {
        let refused = matches!(answer, Err(ProposeError::Overloaded(_)));
        assert_eq!((place == 3, refused), (refused, !cluster.truth().holds(&commands[place])), "{answer:?}");
    }
    cluster.settle().await;
}
