//! Three nodes with a few idle groups that never go to sleep, on a simulated network, watched as they wake.

use super::election_timer::ElectionTimer;
use crate::disk::SimulatedDisk;
use crate::network::{LinkConfig, SimulatedNetwork};
use crate::transport::RaftMessageHandler;
use crate::types::{Vote, VoteRequest};
use crate::{
    ApplyContext, Group, Host, HostConfig, LoadError, Machine, MachineCopyId, RaftConfig,
    RaftMemberAddresses, RaftRole, SimulatedClock, SnapshotChunk, StorageConfig, TransportConfig,
};
use bytes::Bytes;
use common::btree::CollectBTree;
use futures_util::FutureExt;
use openraft::async_runtime::WatchReceiver;
use proto::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Barrier};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const GROUPS: u64 = 12;

/// An empty machine. With a barrier, each command blocks from the first wait on it until the second.
#[derive(Default)]
pub(crate) struct StubMachine(pub(crate) Option<Arc<Barrier>>);

impl Machine for StubMachine {
    fn apply(&mut self, _at: ApplyContext, _command: &[u8]) -> Bytes {
        if let Some(barrier) = &self.0 {
            barrier.wait();
            barrier.wait();
        }
        Bytes::new()
    }

    fn time_ms(&self) -> u64 {
        0
    }

    fn copy_bytes(&self) -> u64 {
        0
    }

    fn copy_begin(&mut self) -> MachineCopyId {
        MachineCopyId(0)
    }

    fn copy_next(&mut self, _copy: MachineCopyId, _bytes_max: usize) -> SnapshotChunk {
        SnapshotChunk::default()
    }

    fn copy_end(&mut self, _copy: MachineCopyId) {}

    /// Refuses a piece that begins with `!` or `?`, and gives the rest as the reason.
    fn load(&mut self, piece: &[u8]) -> Result<(), LoadError> {
        match piece {
            [b'!' | b'?', why @ ..] => Err(LoadError(String::from_utf8_lossy(why).into_owned())),
            _ => Ok(()),
        }
    }

    fn is_unknown_format(&self, chunk: &[u8]) -> bool {
        chunk.starts_with(b"?")
    }
}

struct TestCluster {
    network: SimulatedNetwork,
    hosts: Vec<Arc<Host>>,
    /// By group, by node.
    groups: Vec<Vec<Group<StubMachine>>>,
}

fn name(node: u64) -> String {
    format!("n{node}")
}

impl TestCluster {
    /// Three nodes whose groups have elected, some time ago.
    async fn start() -> Self {
        crate::seed(7);
        let network = SimulatedNetwork::new();
        let address = |node| RaftMemberAddresses { peer: format!("n{node}:1"), http: String::new() };
        let members: BTreeMap<NodeId, RaftMemberAddresses> =
            (1..=3).map(|node| (NodeId(node), address(node))).collect_map();
        let mut hosts = Vec::new();
        for node in 1..=3 {
            let config = HostConfig {
                cluster: "test".into(),
                node: NodeId(node),
                listen: address(node).peer,
                raft: RaftConfig::default(),
                storage: StorageConfig::default(),
                transport: TransportConfig::default(),
            };
            let clock = Arc::new(SimulatedClock::starting_at(0));
            let disk = Arc::new(SimulatedDisk::new());
            hosts.push(Host::start(config, disk, network.host(&name(node)), clock).await.unwrap());
        }
        hosts.iter().for_each(|host| host.keep_groups_awake());
        let mut groups = Vec::new();
        for id in (1..=GROUPS).map(GroupId) {
            let mut replicas = Vec::new();
            for host in &hosts {
                replicas.push(host.open_group(id, StubMachine::default).await.unwrap());
            }
            groups.push(replicas);
        }
        for formed in futures_util::future::join_all(hosts.iter().map(|host| host.form(&members))).await {
            formed.unwrap();
        }
        for replica in groups.iter().flatten() {
            replica.bootstrap(&members).await.unwrap();
        }
        for replica in groups.iter().flatten() {
            replica.wait_for_leader(30 * SECOND).await.unwrap();
        }
        sleep(5 * SECOND).await;
        Self { network, hosts, groups }
    }

    fn writes(&self) -> u64 {
        let pairs = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];
        pairs.into_iter().map(|(from, to)| self.network.counters(&name(from), &name(to)).writes).sum()
    }

    fn heartbeats(&self) -> u64 {
        self.hosts.iter().map(|host| host.transport_stats().sent.heartbeats).sum()
    }
}

/// Counts the wakeups of a replica's core within `time`.
async fn count_wakeups(replica: &Group<StubMachine>, time: Duration) -> u32 {
    let mut metrics = replica.inner.raft.metrics();
    drop(metrics.borrow_and_update());
    let until = Instant::now() + time;
    let mut count = 0;
    while tokio::time::timeout_at(until, metrics.changed()).await.is_ok() {
        count += 1;
    }
    count
}

/// An idle replica is woken by its leader's heartbeats and their answers, and hardly by anything else.
#[tokio::test(start_paused = true)]
async fn idle_replicas_sleep() {
    let nodes = TestCluster::start().await;
    let beats = 5 * 10;
    for replica in &nodes.groups[0] {
        let (role, wakes) = (replica.status().role, count_wakeups(replica, 10 * SECOND).await);
        // A leader wakes to send and for two replies; a follower wakes to reply, and half as often for queries of its last
        // leader contact.
        assert!(wakes >= beats, "{role:?} woke {wakes} times during {beats} heartbeats");
        assert!(wakes <= beats * 3, "{role:?} woke {wakes} times during {beats} heartbeats");
    }
}

/// The heartbeats of all groups that a node leads leave in one write to each peer, and come at their interval.
#[tokio::test(start_paused = true)]
async fn heartbeats_of_all_groups_leave_together() {
    let nodes = TestCluster::start().await;
    let (writes, heartbeats) = (nodes.writes(), nodes.heartbeats());
    sleep(10 * SECOND).await;
    let (writes, heartbeats) = (nodes.writes() - writes, nodes.heartbeats() - heartbeats);
    let lines = 5 * 10;
    assert_eq!(heartbeats, lines * GROUPS * 2, "every leader shows itself to both followers");
    // Six pairs of nodes; to each a write of heartbeats, from each one of answers, and little that came apart.
    assert!(writes <= lines * 6 * 3, "{writes} writes for {heartbeats} heartbeats");
}

/// A follower that loses contact with its leader campaigns in time: the group has a new leader after the lease and the
/// longest election timeout, plus that timeout again for each election that both followers lost.
#[tokio::test(start_paused = true)]
async fn a_silent_leader_is_replaced() {
    let nodes = TestCluster::start().await;
    let config = RaftConfig::default();
    for replicas in &nodes.groups {
        let leader = replicas.iter().position(|replica| replica.status().role == RaftRole::Leader).unwrap();
        let others: Vec<_> = (0..3).filter(|&node| node != leader).collect();
        let host = |node: usize| name(node as u64 + 1);
        let term = replicas[leader].status().term;
        nodes.network.partition(&[&host(leader)], &[&host(others[0]), &host(others[1])]);
        let led = async {
            loop {
                let mut others = others.iter().map(|&node| replicas[node].status());
                if let Some(status) = others.find(|status| status.role == RaftRole::Leader) {
                    return status.term - term;
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        let cut_at = Instant::now();
        let elections = timeout(30 * SECOND, led).await.unwrap();
        let took = cut_at.elapsed().as_millis() as u64;
        let late = (1 + elections) * config.election_timeout_ms_max;
        assert!(took <= late + 100, "a leader was found after {took} ms, where at most {late} are due");
        nodes.network.heal();
        sleep(5 * SECOND).await;
    }
}

/// Its leader's messages wake no task that waits for a change of a replica's role.
#[tokio::test(start_paused = true)]
async fn heartbeats_change_no_role() {
    let nodes = TestCluster::start().await;
    for replica in &nodes.groups[0] {
        let mut role = crate::consensus::role::watch_role(&replica.inner.raft);
        assert!(role.borrow_and_update().current_leader.is_some());
        assert!(timeout(SECOND, role.changed()).await.is_err());
    }
}

/// A lease from a node heartbeat yields to a transfer from its own term, which names no node, and to no earlier one.
#[tokio::test(start_paused = true)]
async fn a_sleeping_lease_yields_to_a_transfer_from_its_term() {
    let nodes = TestCluster::start().await;
    let follower = nodes.groups[0].iter().find(|replica| !replica.leads()).unwrap();
    let (status, quiescence) = (follower.status(), &follower.inner.quiescence);
    let last = quiescence.follower.confirm(status.leader.unwrap(), status.term, status.last_index.unwrap());
    for (term, is_rejected) in [(None, true), (Some(status.term - 1), true), (Some(status.term), false)] {
        let mut request = VoteRequest::new(Vote::new(status.term + 1, 9), last);
        request.leadership_transfer_from = term.map(|term| Vote::new_committed(term, 0));
        assert_eq!(quiescence.reject_during_lease(&request).is_some(), is_rejected, "{term:?}");
    }
}

/// A vote that is granted between the timer's reading of the state and its decision prevents the campaign.
#[tokio::test(start_paused = true)]
async fn no_campaign_follows_a_vote_that_the_timer_has_not_seen() {
    let (nodes, config) = (TestCluster::start().await, RaftConfig::default());
    let followers = Vec::from_iter(nodes.groups[0].iter().filter(|replica| !replica.leads()));
    let (voter, term) = (&followers[0].inner, followers[0].status().term);
    let timer = ElectionTimer {
        raft: &voter.raft,
        config: &config,
        quiescence: &voter.quiescence.follower,
        transport: &voter.transport,
        log: &voter.log,
        led_until: None,
        leaderless_terms: 0,
    };
    // It asks for the state, and finds the answer only after its timeout.
    let mut running = std::pin::pin!(timer.run());
    assert!(running.as_mut().now_or_never().is_none());
    sleep(config.election_timeout_max()).await;

    let last = voter.raft.with_raft_state(|state| state.log_ids.last().copied()).await.unwrap();
    let mut request = VoteRequest::new(Vote::new(term + 1, followers[1].inner.node.0), last);
    request.leadership_transfer_from = Some(Vote::new_committed(term, 0));
    // The replica's own timer must not take the notice of the vote.
    voter.may_campaign.send_replace(false);
    assert!(voter.handle_vote(request).await.unwrap().vote_granted);
    let pre_votes = voter.transport.stats().sent.pre_votes;
    assert!(timeout(SECOND / 10, running).await.is_err());
    assert_eq!(voter.transport.stats().sent.pre_votes, pre_votes);
}

/// The successor of a leader whose entries are stuck on its links waits neither for them nor for an election timeout.
#[tokio::test(start_paused = true)]
async fn a_step_down_overtakes_queued_entries() {
    let nodes = TestCluster::start().await;
    let leader = nodes.groups[0].iter().find(|replica| replica.leads()).unwrap();
    let successor = nodes.groups[0].iter().find(|replica| !replica.leads()).unwrap();
    for node in 1..=3 {
        let narrow = LinkConfig { bytes_per_second: Some(50_000), ..LinkConfig::default() };
        nodes.network.set_link(&name(leader.inner.node.0), &name(node), narrow);
    }
    assert!(timeout(SECOND / 10, leader.propose(Bytes::from(vec![0; 500_000]))).await.is_err());
    let term = leader.status().term;
    leader.step_down(term, Some(successor.inner.node)).await;
    sleep(SECOND / 5).await;
    assert_eq!((successor.status().role, successor.status().term), (RaftRole::Leader, term + 1));
}
