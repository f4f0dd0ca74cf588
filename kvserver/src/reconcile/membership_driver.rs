//! A group leader's work for the controller: it changes the members one step at a time, reports them, and transfers
//! leadership to the map's preferred node, unless that is slow or an operator chose this one.
//!
//! The controller group's leader does the same for that group. Relies on [`shardctrler::next_membership_step`] to choose steps and on
//! raftstore to make them safe: a successor may repeat any step, and a step based on a stale map is rejected or harmless.
//! Must never run two steps at once in one group.

use crate::leadership::transfer::Leadership;
use crate::replica::{LocalReplicas, Replica};
use proto::{
    ClusterMap, ControllerChange, Epoch, GroupId, GroupView, Incarnation, MembersReport, NodeId, NodeSpec,
    NodeState,
};
use raftstore::{Address, Group, GroupStatus, Machine, Member, MemberError, RaftRole};
use shardctrler::{
    ControllerHandle, ControllerMachine, GroupMembership, MembershipStep, NodeDiskStatus,
    next_membership_step,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// How often the groups are checked.
const PACE: Duration = Duration::from_millis(500);

/// The timeout of one step.
const STEP_TIME: Duration = Duration::from_secs(10);

/// The timeout of a report to the controller.
const REPORT_TIME: Duration = Duration::from_secs(2);

/// How long a leader must have led before it probes silent members, how often it probes, and the probe's timeout.
const SILENCE: Duration = Duration::from_secs(2);
const SEARCH_PACE: Duration = Duration::from_secs(5);
const SEARCH_TIME: Duration = Duration::from_millis(500);

/// How long a leader keeps its group before it hands leadership to the preferred node.
const REST: Duration = Duration::from_secs(5);

/// How many entries a voter may lag and still receive leadership.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// The task that manages the membership of the groups that this node leads.
pub(crate) struct MembershipDriver {
    pub(crate) controller: Arc<ControllerHandle>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) leadership: Arc<Leadership>,
}

impl MembershipDriver {
    fn held(&self) -> Vec<Held> {
        let data = self.replicas.all().into_iter().map(Held::Data);
        data.chain(self.controller.group().map(Held::Own)).collect()
    }

    /// Whether an action may run now: leadership does not go to a slow node, nor against an operator's choice.
    fn allows(&self, duty: &Duty, status: &GroupStatus) -> bool {
        let Duty::HandOver(to) = duty else { return true };
        self.leadership.allows_rebalance(status.group, status.term, *to)
    }

    /// Runs until it is dropped, which also cancels its steps.
    pub(crate) async fn run(self) {
        let map = self.controller.map();
        let mut under_way = UnderWay::default();
        let mut led_since: BTreeMap<GroupId, (u64, Instant)> = BTreeMap::new();
        // The map's leaders are hints that do not raise its epoch: a driver that waited to see them there would report
        // forever.
        let mut heard: BTreeMap<GroupId, MembersReport> = BTreeMap::new();
        let mut lost: BTreeMap<GroupId, LostMembers> = BTreeMap::new();
        // Why each group's last step failed, so that the same reason is logged once.
        let mut told: BTreeMap<GroupId, String> = BTreeMap::new();
        loop {
            for (group, outcome) in under_way.ended() {
                match outcome {
                    Outcome::Reported(report) => drop(heard.insert(group, report)),
                    Outcome::Taken => drop(told.remove(&group)),
                    Outcome::Searched(found) => drop(lost.insert(group, found)),
                    Outcome::Refused(why) if told.get(&group) == Some(&why) => {}
                    Outcome::Refused(why) => {
                        tracing::info!(%group, "{why}");
                        told.insert(group, why);
                    }
                    Outcome::Postponed => {}
                }
            }
            let known = map.borrow().clone();
            if let Some(map) = known {
                for held in self.held() {
                    let group = held.id();
                    if !held.leads() {
                        led_since.remove(&group);
                        heard.remove(&group);
                        lost.remove(&group);
                        continue;
                    }
                    let status = held.status();
                    if status.role != RaftRole::Leader {
                        continue;
                    }
                    let since = led_since.entry(group).or_insert((status.term, Instant::now()));
                    if since.0 != status.term {
                        *since = (status.term, Instant::now());
                    }
                    let rested = since.1.elapsed() >= REST;
                    if under_way.contains(group) || !status.settled || status.joint {
                        continue;
                    }
                    // A probe's result is void once the membership has changed.
                    let found = lost.get(&group).filter(|found| found.members_at == status.membership_index);
                    let silent = silent_members(&map, &status);
                    if !silent.is_empty()
                        && since.1.elapsed() >= SILENCE
                        && found.is_none_or(|found| found.searched.elapsed() >= SEARCH_PACE)
                    {
                        let members_at = status.membership_index;
                        under_way.begin(group, async move { held.search(silent, members_at).await });
                        continue;
                    }
                    let lost = found.map(|found| &found.nodes);
                    let duty = duty(&map, &status, heard.get(&group), lost, rested);
                    if let Some(duty) = duty.filter(|duty| self.allows(duty, &status)) {
                        let controller = self.controller.clone();
                        under_way.begin(group, async move { held.carry_out(&controller, duty).await });
                    }
                }
            }
            sleep(PACE).await;
        }
    }
}

/// The members whose nodes no longer have the replica that the group knows.
#[derive(Debug, PartialEq, Eq)]
struct LostMembers {
    nodes: BTreeSet<NodeId>,
    /// The log index of the probed membership.
    members_at: Option<u64>,
    searched: Instant,
}

/// The members that do not answer their leader although their nodes are alive.
fn silent_members(map: &ClusterMap, status: &GroupStatus) -> BTreeSet<NodeId> {
    let is_up =
        |node: &NodeId| map.nodes.iter().any(|view| view.node == *node && view.state != NodeState::Dead);
    let others = status.members.keys().filter(|node| **node != status.node);
    others.filter(|node| !status.heard.contains(node) && is_up(node)).copied().collect()
}

/// The result of a membership action.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Searched(LostMembers),
    /// The controller has accepted the report.
    Reported(MembersReport),
    Taken,
    /// The step failed, with a message for the log.
    Refused(String),
    /// A routine delay; the next check decides again.
    Postponed,
}

/// The steps in flight, at most one per group.
#[derive(Default)]
struct UnderWay {
    groups: BTreeMap<GroupId, tokio::task::Id>,
    tasks: JoinSet<(GroupId, Outcome)>,
}

impl UnderWay {
    fn contains(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    fn begin(&mut self, group: GroupId, step: impl Future<Output = Outcome> + Send + 'static) {
        let task = self.tasks.spawn(async move { (group, step.await) }).id();
        self.groups.insert(group, task);
    }

    /// Collects the steps that have finished since the last call.
    fn ended(&mut self) -> Vec<(GroupId, Outcome)> {
        let mut outcomes = Vec::new();
        while let Some(ended) = self.tasks.try_join_next_with_id() {
            let task = match &ended {
                Ok((task, _)) => *task,
                Err(error) => error.id(),
            };
            self.groups.retain(|_, under_way| *under_way != task);
            match ended {
                Ok((_, outcome)) => outcomes.push(outcome),
                Err(error) => tracing::error!(%error, "a step of a membership change was lost"),
            }
        }
        outcomes
    }
}

/// A group of which this node has a replica.
enum Held {
    Data(Arc<Replica>),
    Own(Group<ControllerMachine>),
}

impl Held {
    fn id(&self) -> GroupId {
        match self {
            Self::Data(replica) => replica.group.id(),
            Self::Own(group) => group.id(),
        }
    }

    fn leads(&self) -> bool {
        match self {
            Self::Data(replica) => replica.group.leads(),
            Self::Own(group) => group.leads(),
        }
    }

    fn status(&self) -> GroupStatus {
        match self {
            Self::Data(replica) => replica.group.status(),
            Self::Own(group) => group.status(),
        }
    }

    /// Probes which of these members have lost their replicas.
    async fn search(&self, silent: BTreeSet<NodeId>, members_at: Option<u64>) -> Outcome {
        let nodes = match self {
            Self::Data(replica) => replica.group.lost_members(&silent, SEARCH_TIME).await,
            Self::Own(group) => group.lost_members(&silent, SEARCH_TIME).await,
        };
        if !nodes.is_empty() {
            tracing::info!(group = %self.id(), nodes = %list(&nodes), "members have lost their replicas, and are replaced");
        }
        Outcome::Searched(LostMembers { nodes, members_at, searched: Instant::now() })
    }

    /// Executes an action on this group.
    async fn carry_out(&self, controller: &ControllerHandle, duty: Duty) -> Outcome {
        match self {
            Self::Data(replica) => {
                // Only the initial members know the group's initial shards.
                if let (Duty::Step(_), Err(missing)) = (&duty, replica.ready(Duration::ZERO).await) {
                    tracing::debug!(group = %self.id(), missing, "members do not change yet");
                    return Outcome::Postponed;
                }
                carry_out(controller, &replica.group, duty).await
            }
            Self::Own(group) => carry_out(controller, group, duty).await,
        }
    }
}

/// The next step for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Duty {
    Report(MembersReport),
    Step(Step),
    /// Transfer leadership to this node.
    HandOver(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    AddLearner(NodeId, Member),
    ChangeVoters(BTreeSet<NodeId>),
    Remove(NodeId),
    SetAddress(NodeId, Address),
}

impl fmt::Display for Duty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Report(_) => f.write_str("report the members to the controller"),
            Self::Step(Step::AddLearner(node, member)) => {
                write!(f, "add {node} at {} as a learner", member.address.peer)
            }
            Self::Step(Step::ChangeVoters(voters)) => write!(f, "set the voters to {}", list(voters)),
            Self::Step(Step::Remove(node)) => write!(f, "remove {node}"),
            Self::Step(Step::SetAddress(node, address)) => write!(f, "move {node} to {address}"),
            Self::HandOver(node) => write!(f, "transfer leadership to {node}"),
        }
    }
}

fn list(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
}

/// The next action for a group that this node leads, if any. `heard` is the last report that the controller accepted from
/// here, `lost` the members known to have lost their replicas.
fn duty(
    map: &ClusterMap,
    status: &GroupStatus,
    heard: Option<&MembersReport>,
    lost: Option<&BTreeSet<NodeId>>,
    rested: bool,
) -> Option<Duty> {
    let of = |nodes: &[NodeId]| -> BTreeMap<NodeId, Incarnation> {
        nodes.iter().map(|node| (*node, status.incarnations.get(node).copied().unwrap_or_default())).collect()
    };
    let (voters, learners) = (of(&status.voters), of(&status.learners));
    let view = map.groups.iter().find(|view| view.group == status.group);
    if view.is_none() && status.group != GroupId::CONTROLLER {
        return None;
    }
    let is_heard = heard.is_some_and(|heard| {
        heard.term == status.term && heard.voters == voters && heard.learners == learners
    });
    if !is_heard {
        return Some(Duty::Report(MembersReport {
            group: status.group,
            term: status.term,
            index: status.applied_index.unwrap_or(0),
            voters,
            learners,
            leader: Some(status.node),
        }));
    }
    let moved =
        map.nodes.iter().find_map(|node| moved(&node.spec, status.members.get(&node.node)?, node.node));
    if let Some((node, address)) = moved {
        return Some(Duty::Step(Step::SetAddress(node, address)));
    }
    let view: &GroupView = view?;
    let disks = map.nodes.iter().map(|node| {
        let live = node.state != NodeState::Dead;
        (node.node, NodeDiskStatus { incarnation: node.spec.incarnation, live })
    });
    // A dropped replica is as lost as one on a lost disk: no disk on the map has it.
    let present = |members: BTreeMap<NodeId, Incarnation>| -> BTreeMap<NodeId, Incarnation> {
        let is_lost = |node: &NodeId| lost.is_some_and(|lost| lost.contains(node));
        let disk = |(node, disk)| (node, if is_lost(&node) { Incarnation::default() } else { disk });
        members.into_iter().map(disk).collect()
    };
    let (voters, learners) = (present(voters), present(learners));
    let members = GroupMembership { voters: &voters, learners: &learners, leader: Some(status.node) };
    let is_spent = shardctrler::drained_groups(map).any(|spent| spent == view.group);
    let step = next_membership_step(&view.replicas, &members, &disks.collect()).filter(|_| !is_spent);
    if let Some(step) = step {
        return Some(Duty::Step(match step {
            MembershipStep::AddLearner { node, incarnation } => {
                let spec = &map.nodes.iter().find(|view| view.node == node)?.spec;
                let address = Address { peer: spec.peer.clone(), http: spec.http.clone() };
                Step::AddLearner(node, Member { address, incarnation })
            }
            MembershipStep::Promote { node, replacing } => {
                let mut voters: BTreeSet<NodeId> = voters.keys().copied().collect();
                voters.insert(node);
                replacing.map(|replaced| voters.remove(&replaced));
                Step::ChangeVoters(voters)
            }
            MembershipStep::RemoveVoter { node } | MembershipStep::RemoveLearner { node } => {
                Step::Remove(node)
            }
        }));
    }
    let preferred = view.preferred.filter(|preferred| *preferred != status.node && rested)?;
    let last = status.last_index.unwrap_or(0);
    let caught_up = status.matched.get(&preferred).copied().flatten();
    let is_up = map.nodes.iter().any(|node| node.node == preferred && node.state == NodeState::Up);
    let ready = is_up
        && status.heard.contains(&preferred)
        && voters.contains_key(&preferred)
        && caught_up.is_some_and(|matched| matched + LAG_ENTRIES_MAX >= last);
    ready.then_some(Duty::HandOver(preferred))
}

/// A member's new address, if the group knows another. It does not matter that a different disk may be there: the group
/// still addresses the original replica.
fn moved(spec: &NodeSpec, known: &Address, node: NodeId) -> Option<(NodeId, Address)> {
    let address = Address { peer: spec.peer.clone(), http: spec.http.clone() };
    (!address.peer.is_empty() && address != *known).then_some((node, address))
}

async fn carry_out<M: Machine>(controller: &ControllerHandle, group: &Group<M>, duty: Duty) -> Outcome {
    let taken = match &duty {
        Duty::Report(report) => {
            let change = ControllerChange::MembersReport(report.clone());
            return match controller.execute(None::<Epoch>, change, REPORT_TIME).await {
                Ok(_) => Outcome::Reported(report.clone()),
                Err(error) => {
                    tracing::debug!(group = %group.id(), %error, "members were not reported");
                    Outcome::Postponed
                }
            };
        }
        Duty::Step(Step::AddLearner(node, member)) => group.add_learner(*node, member, STEP_TIME).await,
        Duty::Step(Step::ChangeVoters(voters)) => group.change_voters(voters, STEP_TIME).await,
        Duty::Step(Step::SetAddress(node, address)) => group.set_address(*node, address, STEP_TIME).await,
        Duty::Step(Step::Remove(node)) => group.remove(*node, STEP_TIME).await,
        Duty::HandOver(to) => group.hand_over(Some(*to), STEP_TIME).await,
    };
    match (taken, duty) {
        (Ok(()), Duty::HandOver(to)) => {
            tracing::info!(group = %group.id(), %to, "leadership was handed over");
            Outcome::Taken
        }
        (Ok(()), duty) => {
            tracing::info!(group = %group.id(), "members changed: {duty}");
            Outcome::Taken
        }
        // These errors are routine.
        (
            Err(
                error @ (MemberError::NotReady { .. }
                | MemberError::NotCaughtUp { .. }
                | MemberError::UnderWay(_)),
            ),
            duty,
        ) => {
            tracing::debug!(group = %group.id(), ?duty, %error, "members do not change yet");
            Outcome::Postponed
        }
        (Err(error), Duty::HandOver(to)) => {
            Outcome::Refused(format!("leadership was not handed over to {to}: {error}"))
        }
        (Err(error), duty) => Outcome::Refused(format!("members did not change ({duty}): {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{BootstrapConfig, ControllerCommand};
    use shardctrler::Controller;
    use std::future::{pending, ready};

    const NODES: [u64; 3] = [1, 2, 3];

    fn spec(node: u64) -> NodeSpec {
        let (peer, http) = (format!("n{node}:1"), format!("n{node}:2"));
        NodeSpec { peer, http, zone: String::new(), weight: 1, incarnation: Incarnation(node.into()) }
    }

    /// The next action of n1 for g1, which it leads and whose initial members it has reported.
    fn due(controller: &Controller) -> Option<Duty> {
        let members = NODES.map(|node| {
            let NodeSpec { peer, http, .. } = spec(node);
            (NodeId(node), Address { peer, http })
        });
        let status = GroupStatus {
            group: GroupId(1),
            node: NodeId(1),
            role: RaftRole::Leader,
            term: 2,
            leader: Some(NodeId(1)),
            voters: NODES.map(NodeId).to_vec(),
            learners: Vec::new(),
            joint: false,
            settled: true,
            membership_index: Some(1),
            members: members.into(),
            incarnations: NODES.map(|node| (NodeId(node), spec(node).incarnation)).into(),
            last_index: Some(7),
            committed_index: Some(7),
            applied_index: Some(7),
            snapshot_index: None,
            snapshot_bytes: 0,
            purged_index: None,
            log_bytes: 0,
            matched: BTreeMap::new(),
            heard: BTreeSet::new(),
            lag: Some(Duration::ZERO),
            recovered: true,
        };
        let voters: BTreeMap<NodeId, Incarnation> = status.incarnations.clone();
        let (group, learners, leader) = (status.group, BTreeMap::new(), Some(NodeId(1)));
        let heard = MembersReport { group, term: 2, index: 7, voters, learners, leader };
        duty(&controller.cluster_map().unwrap(), &status, Some(&heard), None, false)
    }

    /// If the map shows a member at a new address, its leader updates the group once; a node without an address keeps its
    /// old one.
    #[test]
    fn members_are_where_the_map_says() {
        let mut controller = Controller::new();
        let mut tell = |change| {
            controller.execute(&ControllerCommand { expect: None, change }).unwrap();
            due(&controller)
        };
        let nodes = NODES.map(|node| (NodeId(node), spec(node))).into();
        assert_eq!(
            tell(ControllerChange::Birth(BootstrapConfig { shards: 8, groups: 1, replicas: 3, nodes })),
            None
        );
        let mut join = |spec: NodeSpec| tell(ControllerChange::NodeJoin { node: NodeId(3), spec });
        assert_eq!(join(NodeSpec { peer: String::new(), ..spec(3) }), None);
        let there = |peer: &str, http: &str| {
            let address = Address { peer: peer.into(), http: http.into() };
            Some(Duty::Step(Step::SetAddress(NodeId(3), address)))
        };
        assert_eq!(join(NodeSpec { peer: "m3:1".into(), ..spec(3) }), there("m3:1", "n3:2"));
        assert_eq!(join(NodeSpec { http: "m3:2".into(), ..spec(3) }), there("n3:1", "m3:2"));
        assert_eq!(join(spec(3)), None);
    }

    /// A group whose step panicked is checked again, even while other groups' steps run.
    #[tokio::test]
    async fn a_lost_step_holds_no_group_up() {
        let (lost, slow, quick) = (GroupId(1), GroupId(2), GroupId(3));
        let mut under_way = UnderWay::default();
        under_way.begin(lost, async { panic!("lost") });
        under_way.begin(slow, pending());
        let (voters, learners) = (BTreeMap::new(), BTreeMap::new());
        let report = MembersReport { group: quick, term: 1, index: 1, voters, learners, leader: None };
        under_way.begin(quick, ready(Outcome::Reported(report.clone())));
        let mut outcomes = Vec::new();
        while under_way.contains(lost) || under_way.contains(quick) {
            outcomes.extend(under_way.ended());
            tokio::task::yield_now().await;
        }
        assert_eq!(outcomes, [(quick, Outcome::Reported(report))]);
        assert!(under_way.contains(slow));
    }
}
