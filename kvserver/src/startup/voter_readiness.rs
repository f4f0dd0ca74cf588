//! Whether the groups have regained the voters that they lack because of this node: the part of readiness that tells an
//! operator to replace the next disk.
//!
//! A group whose member lost its disk runs with one voter less, and tolerates one failure less, until a replica has caught
//! up and is promoted. A node on a new disk is not ready before that, however well it forwards requests, even after a
//! restart: its disk stores that it waits. Once nothing is lacking, the node stays ready: replicas that arrive later,
//! including those of other nodes' lost disks, catch up in the background. Otherwise one lost disk would take every node out
//! of service. Must never delay a node that has the votes itself, because the group depends on it, nor wait for a group that
//! has lost its quorum's disks, because it cannot regain a voter.
//!
//! ```text
//! flag "restoration"   "waits" from the first start on a disk that is new to its cluster until nothing is lacking
//! ```

use super::disk_cell::DurableFlag;
use common::btree::CollectBTree;
use proto::{ClusterMap, GroupId, Incarnation, NodeId};
use raftstore::FatalNodeError;
use shardctrler::{NodeIncarnationStatus, has_quorum};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) const WAITS: DurableFlag = DurableFlag { cell: "restoration", word: b"waits" };

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct VoterRecoveryReadinessGate {
    node: NodeId,
    disk: Incarnation,
    /// Whether the cluster did not know the disk when this process began, or the disk has waited ever since it was new. Lost
    /// replicas may be rebuilt on any node, so every group counts then.
    is_new: bool,
    is_done: AtomicBool,
    /// Whether the waiting state is stored on disk.
    is_persisted: AtomicBool,
}

/// A group that has fewer voters than wanted, and none here.
struct VoterShortfall {
    group: GroupId,
    voters: usize,
    wanted: usize,
    /// Whether a quorum of the voters still have their disks, so that the group can add new voters.
    has_quorum: bool,
}

impl fmt::Display for VoterShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has {} of {} voters", self.group, self.voters, self.wanted)
    }
}

impl VoterRecoveryReadinessGate {
    pub(crate) fn new(node: NodeId, disk: Incarnation, is_new: bool) -> Self {
        Self { node, disk, is_new, is_done: AtomicBool::new(false), is_persisted: AtomicBool::new(false) }
    }

    /// Loads the state at startup; `is_new` says that no map has listed this disk before.
    ///
    /// # Errors
    /// [`FatalNodeError::Storage`] if the disk fails or its cell is damaged.
    pub(crate) async fn load(
        of: &Arc<dyn raftstore::Disk>,
        node: NodeId,
        disk: Incarnation,
        is_new: bool,
    ) -> Result<Self, FatalNodeError> {
        let waits = WAITS.is_set(of).await?;
        Ok(Self { is_persisted: AtomicBool::new(waits), ..Self::new(node, disk, is_new || waits) })
    }

    /// Stores whether the node waits. Must be called before the disk stores that a map has listed it: after that, nothing
    /// else shows that it was new.
    ///
    /// # Errors
    /// [`FatalNodeError::Storage`] if the disk fails.
    pub(crate) async fn save_waiting_flag(
        &self,
        to: &Arc<dyn raftstore::Disk>,
    ) -> Result<(), FatalNodeError> {
        let waits = self.is_new && !self.is_done();
        if waits != self.is_persisted.load(Ordering::Relaxed) {
            WAITS.store_flag(to, waits).await?;
            self.is_persisted.store(waits, Ordering::Relaxed);
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Relaxed)
    }

    /// Makes the node wait for its votes once more: its groups have replaced damaged replicas.
    pub(crate) fn wait_again(&self) {
        self.is_done.store(false, Ordering::Relaxed);
    }

    /// Ends the wait if the map shows nothing lacking. Ignores a map that does not know
    /// this disk yet.
    pub(crate) fn observe_map(&self, map: &ClusterMap) {
        let is_known =
            node_incarnations(map).get(&self.node).is_some_and(|disk| disk.incarnation == self.disk);
        if !is_known || self.is_done() {
            return;
        }
        let lacking = self.voter_shortfalls(map);
        if lacking.iter().any(|lack| lack.has_quorum) {
            return;
        }
        for lack in lacking {
            let node = self.node;
            tracing::warn!(
                %node,
                "{lack} left, no quorum: it cannot get new voters, and readiness does not wait for it"
            );
        }
        self.is_done.store(true, Ordering::Relaxed);
    }

    /// Describes the missing voters per group, by a map that knows this disk. Groups without a quorum are left out: their
    /// remaining voters report themselves as not serving.
    pub(crate) fn describe_shortfalls(&self, map: &ClusterMap) -> Vec<String> {
        if self.is_done() {
            return Vec::new();
        }
        let lacking = self.voter_shortfalls(map).into_iter().filter(|lack| lack.has_quorum);
        lacking.map(|lack| lack.to_string()).collect()
    }

    fn voter_shortfalls(&self, map: &ClusterMap) -> Vec<VoterShortfall> {
        let disks = node_incarnations(map);
        let spent: Vec<GroupId> = shardctrler::drained_groups(map).collect();
        let groups = map.groups.iter().filter(|view| !spent.contains(&view.group));
        let lacking = groups.filter_map(|view| {
            let has_vote = view.voters.get(&self.node) == Some(&self.disk);
            // A vote under this node's id but another disk belongs to the lost disk.
            let is_here = view.replicas.contains_key(&self.node) || view.voters.contains_key(&self.node);
            let is_kept = |(node, disk): &(&NodeId, &Incarnation)| {
                disks.get(node).is_some_and(|now| now.incarnation == **disk)
            };
            let voters = view.voters.iter().filter(is_kept).count();
            let wanted = view.replicas.len();
            let is_lacking = !has_vote && (self.is_new || is_here) && voters < wanted;
            let has_quorum = has_quorum(&view.voters, &disks);
            is_lacking.then_some(VoterShortfall { group: view.group, voters, wanted, has_quorum })
        });
        lacking.collect()
    }
}

/// Each node's disk. A temporarily dead node still has its disk.
fn node_incarnations(map: &ClusterMap) -> BTreeMap<NodeId, NodeIncarnationStatus> {
    let disk = |incarnation| NodeIncarnationStatus { incarnation, live: true };
    map.nodes.iter().map(|view| (view.node, disk(view.spec.incarnation))).collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::router::tests::LogCapture;
    use proto::{ClusterSettings, Epoch, GroupState, GroupView, NodeSpec, NodeState, NodeView, ShardMap};
    use raftstore::SimulatedDisk;

    /// Members by node, each with the disk that it is on: the first, or the one after it.
    type Members<'a> = &'a [(u64, u128)];

    fn of(members: Members<'_>) -> BTreeMap<NodeId, Incarnation> {
        members.iter().map(|&(node, disk)| (NodeId(node), Incarnation(disk))).collect_map()
    }

    fn group(group: u64, replicas: Members<'_>, voters: Members<'_>) -> GroupView {
        GroupView {
            group: GroupId(group),
            state: GroupState::Serving,
            weight: 1,
            first: BTreeMap::new(),
            replicas: of(replicas),
            voters: of(voters),
            learners: BTreeMap::new(),
            leader: None,
            preferred: None,
        }
    }

    fn map(nodes: Members<'_>, groups: Vec<GroupView>) -> ClusterMap {
        let view = |&(node, disk): &(u64, u128)| NodeView {
            node: NodeId(node),
            spec: NodeSpec {
                peer: String::new(),
                http: String::new(),
                zone: String::new(),
                weight: 1,
                incarnation: Incarnation(disk),
            },
            // A temporarily dead node still has its disk.
            state: if node == 9 { NodeState::Dead } else { NodeState::Up },
        };
        ClusterMap {
            shard_map: ShardMap { epoch: Epoch(1), shards: 1, runs: vec![] },
            settings: ClusterSettings {
                moves_paused: false,
                copy_bytes_per_second: None,
                moves_max: 1,
                replicas: 3,
                dead_after_ms: 1,
            },
            nodes: nodes.iter().map(view).collect(),
            groups,
            moves: vec![],
            setbacks: vec![],
            groups_at_birth: 1,
        }
    }

    fn node(node: u64, disk: u128, is_new: bool) -> VoterRecoveryReadinessGate {
        VoterRecoveryReadinessGate::new(NodeId(node), Incarnation(disk), is_new)
    }

    const BEFORE: Members<'_> = &[(1, 1), (2, 1), (3, 1)];
    const WIPED: Members<'_> = &[(1, 1), (2, 1), (3, 2)];

    /// A node on a new disk is not ready from the first map that knows the disk until all groups, including the
    /// controller's, have all voters again, even across a restart. Nodes that have their votes are ready.
    #[test]
    fn a_wiped_node_lacks_its_votes() {
        let lost = map(WIPED, vec![group(0, WIPED, BEFORE), group(1, WIPED, WIPED)]);
        let removed = map(WIPED, vec![group(0, WIPED, &[(1, 1), (2, 1)]), group(1, WIPED, WIPED)]);
        for is_new in [true, false] {
            let wiped = node(3, 2, is_new);
            wiped.observe_map(&map(BEFORE, vec![group(0, BEFORE, BEFORE)]));
            for short in [&lost, &removed] {
                wiped.observe_map(short);
                assert_eq!(wiped.describe_shortfalls(short), ["g0 has 2 of 3 voters"]);
            }
        }
        assert!(node(1, 1, false).describe_shortfalls(&removed).is_empty());
        let wiped = node(3, 2, true);
        assert!(wiped.describe_shortfalls(&map(WIPED, vec![group(0, WIPED, WIPED)])).is_empty());
    }

    /// If a lost replica is rebuilt on another node, the node that lost it waits for that too: its readiness alone permits
    /// replacing the next disk.
    #[test]
    fn a_wiped_node_waits_for_what_is_rebuilt_elsewhere() {
        let nodes: Members<'_> = &[(1, 1), (2, 1), (3, 2), (4, 1)];
        let elsewhere: Members<'_> = &[(1, 1), (2, 1), (4, 1)];
        let short = map(nodes, vec![group(1, elsewhere, &[(1, 1), (2, 1)])]);
        let whole = map(nodes, vec![group(1, elsewhere, elsewhere)]);
        assert_eq!(node(3, 2, true).describe_shortfalls(&short), ["g1 has 2 of 3 voters"]);
        assert!(node(3, 2, true).describe_shortfalls(&whole).is_empty());
        assert!(
            node(3, 2, false).describe_shortfalls(&short).is_empty(),
            "an old disk has no part in the group"
        );
    }

    /// A node on a new disk keeps waiting for replicas rebuilt elsewhere across any number of restarts, until nothing is
    /// lacking, and never after that.
    #[tokio::test]
    async fn a_wiped_node_that_is_started_again_waits() {
        let nodes: Members<'_> = &[(1, 1), (2, 1), (3, 2), (4, 1)];
        let elsewhere: Members<'_> = &[(1, 1), (2, 1), (4, 1)];
        let short = map(nodes, vec![group(1, elsewhere, &[(1, 1), (2, 1)])]);
        let whole = map(nodes, vec![group(1, elsewhere, elsewhere)]);
        let disk: Arc<dyn raftstore::Disk> = Arc::new(SimulatedDisk::new());
        let start = async |is_new| {
            VoterRecoveryReadinessGate::load(&disk, NodeId(3), Incarnation(2), is_new)
                .await
                .expect("the disk is read")
        };
        for is_new in [true, false, false] {
            let waits = start(is_new).await;
            waits.observe_map(&short);
            waits.save_waiting_flag(&disk).await.expect("the disk is written");
            assert_eq!(waits.describe_shortfalls(&short), ["g1 has 2 of 3 voters"]);
        }
        let waits = start(false).await;
        waits.observe_map(&whole);
        waits.save_waiting_flag(&disk).await.expect("the disk is written");
        assert!(waits.describe_shortfalls(&short).is_empty(), "it is in service");
        assert!(start(false).await.describe_shortfalls(&short).is_empty(), "it was in service");
    }

    /// A node that finds nothing lacking writes no cell.
    #[tokio::test]
    async fn a_disk_that_never_waited_is_not_written() {
        let disk = SimulatedDisk::new();
        let of: Arc<dyn raftstore::Disk> = Arc::new(disk.clone());
        let comes = VoterRecoveryReadinessGate::load(&of, NodeId(1), Incarnation(1), true)
            .await
            .expect("the disk is read");
        comes.observe_map(&map(BEFORE, vec![group(0, BEFORE, BEFORE)]));
        comes.save_waiting_flag(&of).await.expect("nothing is written");
        assert_eq!(disk.counters().operations, 0);
    }

    /// No node waits for a group that has lost its quorum's disks, but it logs that. It still waits for a group whose voters
    /// are merely dead, and for all others.
    #[test]
    fn a_group_without_a_quorum_is_not_waited_for() {
        let nodes: Members<'_> = &[(1, 1), (2, 2), (3, 2), (4, 1), (9, 1)];
        let gone = group(1, &[(1, 1), (2, 2), (3, 2)], BEFORE);
        let halved = group(2, &[(1, 1), (3, 2), (4, 1)], &[(1, 1), (3, 1)]);
        let asleep = group(3, &[(3, 2), (4, 1), (9, 1)], &[(3, 1), (4, 1), (9, 1)]);
        for is_new in [true, false] {
            let wiped = node(3, 2, is_new);
            let short = map(nodes, vec![gone.clone(), halved.clone(), asleep.clone()]);
            wiped.observe_map(&short);
            assert_eq!(wiped.describe_shortfalls(&short), ["g3 has 2 of 3 voters"]);
            let lost = map(nodes, vec![gone.clone(), halved.clone()]);
            assert!(wiped.describe_shortfalls(&lost).is_empty());
            let (log, _ends) = LogCapture::start();
            wiped.observe_map(&lost);
            let text = log.text();
            for left in ["g1 has 1 of 3 voters left, no quorum", "g2 has 1 of 3 voters left, no quorum"] {
                assert!(text.contains(left), "{text}");
            }
            assert!(wiped.describe_shortfalls(&short).is_empty(), "it is in service");
        }
    }

    /// A ready node stays ready whatever it must rebuild. A node that joins while every group has its voters is ready at
    /// once, even if it will take over a replica or a voter is temporarily dead.
    #[test]
    fn catching_up_takes_nobody_out() {
        let nodes: Members<'_> = &[(1, 1), (2, 1), (4, 1), (9, 1)];
        let (old, new): (Members<'_>, Members<'_>) = (&[(1, 1), (2, 1), (9, 1)], &[(1, 1), (2, 1), (4, 1)]);
        let moving = map(nodes, vec![group(1, new, old)]);
        let comes = node(4, 1, true);
        assert!(comes.describe_shortfalls(&moving).is_empty());
        comes.observe_map(&moving);
        let short = map(nodes, vec![group(1, new, &[(1, 1), (2, 1)])]);
        assert!(comes.describe_shortfalls(&short).is_empty(), "it was in service before");
        assert_eq!(
            node(4, 1, false).describe_shortfalls(&short),
            ["g1 has 2 of 3 voters"],
            "it starts only now"
        );
    }
}
