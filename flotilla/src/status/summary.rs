//! What all nodes' reports add up to: pure data in, a table or JSON out.

use crate::cause::Cause;
use crate::idle_nodes;
use crate::terminal::{columns, human_bytes, human_time};
use kvserver::service::{ClusterGroup, GroupStatus, MoveStatus, NodeStatus, Role, SpaceJson};
use serde::Serialize;
use service_host::ClockSkew;
use std::collections::{BTreeMap, BTreeSet};

/// How long ago a replica may have heard from a leader that is believed to lead without a word of its own: several
/// heartbeats.
const HEARSAY_MS_MAX: u64 = 1_000;

/// The controller's own group.
const CONTROLLER: u64 = 0;

/// One node's answer, or why there is none.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Report {
    /// The node's id, by its own word or else by the cluster's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<u64>,
    pub(crate) address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<NodeStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<Cause>,
}

/// The cluster at a glance.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    cluster: String,
    nodes: Vec<Report>,
    groups: Vec<Group>,
    /// The moves under way, by shard, as the nodes say that drive them.
    moves: Vec<MoveStatus>,
    /// `default` first; none where no node told them.
    spaces: Vec<SpaceJson>,
    /// By node, how far its clock is at least ahead of most nodes'; negative if it is behind.
    clock_skew_ms: BTreeMap<u64, i64>,
    /// The nodes that are up and hold no data.
    idle_nodes: Vec<u64>,
}

/// One group, as the replica with the best knowledge sees it.
#[derive(Debug, PartialEq, Serialize)]
struct Group {
    id: u64,
    state: State,
    /// The leader, where its own node answered and says so of the newest term, or where it cannot be reached from here and a
    /// replica has just heard from it.
    leader: Option<u64>,
    term: u64,
    committed_index: u64,
    keys: u64,
    bytes: u64,
    log_bytes: u64,
    /// All that are known of, by node.
    replicas: Vec<Replica>,
}

/// Whether a group answers requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum State {
    /// Its leader says that it serves, or a replica that has just heard from one that cannot be reached from here.
    Serving,
    /// Its leader says that it does not: no quorum confirmed it of late, or since it was elected; or it has not
    /// recovered yet what it held before its start, or the group has no shards yet. `/readyz` of its node says which.
    NotServing,
    /// No node that answered leads it, or has just heard from one that does.
    NoLeader,
}

/// One replica of a group.
#[derive(Debug, PartialEq, Serialize)]
struct Replica {
    node: u64,
    /// What it is by its own word; none where its node does not answer.
    role: Option<Role>,
    /// How many entries it lacks of the newest known log; none where it is unknown how far it has come.
    lag_entries: Option<u64>,
}

impl Summary {
    /// Adds up `reports`; `members` says which nodes hold a replica of which group, as far as a node answered
    /// that.
    pub(crate) fn of(reports: Vec<Report>, members: &[ClusterGroup]) -> Self {
        let statuses = || reports.iter().filter_map(|report| report.status.as_ref());
        let cluster = statuses().map(|status| status.cluster.clone()).next().unwrap_or_default();
        let mut views: BTreeMap<u64, Vec<(u64, &GroupStatus)>> = BTreeMap::new();
        for status in statuses() {
            for group in &status.groups {
                views.entry(group.id).or_default().push((status.id, group));
            }
        }
        // None of a group's nodes may have answered.
        for group in members {
            views.entry(group.id).or_default();
        }
        let members =
            |id| members.iter().find(|group| group.id == id).map_or(&[][..], |group| &group.replicas);
        let groups = views.into_iter().map(|(id, views)| Group::of(id, &views, members(id))).collect();
        let mut moves: Vec<MoveStatus> = statuses().flat_map(|status| status.moves.clone()).collect();
        moves.sort_by_key(|of| (of.shard, of.id));
        Self {
            cluster,
            groups,
            moves,
            nodes: reports,
            spaces: Vec::new(),
            clock_skew_ms: BTreeMap::new(),
            idle_nodes: Vec::new(),
        }
    }

    /// The same with what a node told of the spaces.
    pub(super) fn with_spaces(self, spaces: Vec<SpaceJson>) -> Self {
        Self { spaces, ..self }
    }

    /// The same with what the nodes told of their clocks.
    pub(super) fn with_clock_skews(self, clock_skew_ms: BTreeMap<u64, i64>) -> Self {
        Self { clock_skew_ms, ..self }
    }

    /// The same with the nodes that hold no data.
    pub(super) fn with_idle_nodes(self, idle_nodes: Vec<u64>) -> Self {
        Self { idle_nodes, ..self }
    }

    /// Whether every group serves, the controller's own among them where a node that answers holds it, and there is one
    /// that holds data.
    pub(crate) fn all_serve(&self) -> bool {
        let has_data = self.groups.iter().any(|group| group.id != CONTROLLER);
        has_data && self.groups.iter().all(|group| group.state == State::Serving)
    }

    /// A table of nodes, one of groups, one of spaces where there are others than `default`, and one of moves where any is
    /// under way.
    pub(super) fn to_text(&self) -> String {
        let mut nodes =
            vec![row(["NODE", "ADDRESS", "VERSION", "UPTIME", "DISK", "MEMORY", "REPLICAS", "LEADS"])];
        nodes.extend(self.nodes.iter().map(Report::row));
        let mut words: String =
            self.nodes.iter().filter_map(|report| report.status.as_ref()).map(shortages).collect();
        words.extend(self.clock_skew_ms.iter().filter_map(|(node, skew_ms)| {
            Some(format!("n{node}: clock is {}\n", ClockSkew::describe(*skew_ms)?))
        }));
        let idle = self.idle_nodes.iter().map(|node| idle_nodes::describe(*node));
        words.extend(idle.map(|idle| format!("{idle}: {}\n", idle_nodes::ADVICE)));
        let mut text =
            format!("cluster {}\n\n{}{words}\n{}", self.cluster, columns(&nodes), self.groups_table());
        if self.spaces.len() > 1 {
            text += &format!("\n{}", crate::space::table(&self.spaces));
        }
        if !self.moves.is_empty() {
            let mut moves = vec![row(["MOVE", "FROM", "TO", "PHASE", "COPIED", "LEFT", "RATE", "TIME"])];
            moves.extend(self.moves.iter().map(move_row));
            text += &format!("\n{}", columns(&moves));
        }
        text
    }

    /// A line for each group.
    pub(crate) fn groups_table(&self) -> String {
        let mut groups =
            vec![row(["GROUP", "STATE", "LEADER", "TERM", "COMMITTED", "KEYS", "BYTES", "LOG", "LAGGING"])];
        groups.extend(self.groups.iter().map(Group::row));
        columns(&groups)
    }

    /// The groups that do not serve, as `g1`, and those with a replica that is not up to date, each with what is wrong.
    pub(crate) fn ailing(&self) -> (Vec<String>, Vec<String>) {
        let (serving, others): (Vec<&Group>, Vec<&Group>) =
            self.groups.iter().partition(|group| group.state == State::Serving);
        let behind = serving.into_iter().filter_map(|group| {
            let complaints: Vec<String> = group.replicas.iter().filter_map(Replica::complaint).collect();
            (!complaints.is_empty()).then(|| format!("g{}: {}", group.id, complaints.join(", ")))
        });
        (others.into_iter().map(|group| format!("g{}", group.id)).collect(), behind.collect())
    }
}

/// A line for whatever a node is short of, or soon will be.
fn shortages(status: &NodeStatus) -> String {
    let refusals = status.refuses_data.iter();
    let mut lines: String =
        refusals.map(|why| format!("n{} takes no new data: {why}\n", status.id)).collect();
    if let Some(room) = status.disk_room.filter(|room| room.low && lines.is_empty()) {
        let [left, needed, total] = [room.room_bytes, room.needed_bytes, room.total_bytes].map(human_bytes);
        lines = format!(
            "n{}: disk is filling up: {left} are left of {total}, with {needed} new data is refused\n",
            status.id
        );
    }
    lines
}

fn move_row(of: &MoveStatus) -> Vec<String> {
    let rate = u128::from(of.copied_bytes) * 1_000 / u128::from(of.took_ms.max(1));
    vec![
        format!("s{}", of.shard),
        format!("g{}", of.from),
        format!("g{}", of.to),
        of.phase.clone(),
        human_bytes(of.copied_bytes),
        human_bytes(of.remaining_bytes),
        format!("{}/s", human_bytes(u64::try_from(rate).unwrap_or(u64::MAX))),
        human_time(of.took_ms),
    ]
}

impl Group {
    /// `views`: what each node that answers says of the group, with the node's id. `members`: the nodes that are
    /// said to hold a replica.
    fn of(id: u64, views: &[(u64, &GroupStatus)], members: &[u64]) -> Self {
        let term = views.iter().map(|(_, view)| view.term).max().unwrap_or(0);
        let leads = |(node, view): &&(u64, &GroupStatus)| {
            view.role == Role::Leader && view.term == term && view.leader == Some(*node)
        };
        let leader = views.iter().find(leads);
        let heard_of = if leader.is_none() { heard_of(views, term) } else { None };
        let newest = views.iter().max_by_key(|(_, view)| (view.applied_index, view.committed_index));
        let best = leader.or(newest).map(|(_, view)| *view).cloned().unwrap_or_default();
        Self {
            id,
            state: match leader {
                Some((_, view)) if view.serving => State::Serving,
                Some(_) => State::NotServing,
                None if heard_of.is_some() => State::Serving,
                None => State::NoLeader,
            },
            leader: leader.map(|(node, _)| *node).or(heard_of),
            term,
            committed_index: best.committed_index,
            keys: best.keys,
            bytes: best.bytes,
            log_bytes: best.log_bytes,
            replicas: replicas(views, leader.map(|(_, view)| *view), members),
        }
    }

    fn row(&self) -> Vec<String> {
        // The controller's has no keys.
        let data = |text: String| if self.id == CONTROLLER { "-".to_owned() } else { text };
        let lagging: Vec<String> = self.replicas.iter().filter_map(Replica::complaint).collect();
        let state = match self.state {
            State::Serving => "serving",
            State::NotServing => "NOT SERVING",
            State::NoLeader => "NO LEADER",
        };
        vec![
            format!("g{}", self.id),
            state.into(),
            self.leader.map_or("-".into(), |node| format!("n{node}")),
            self.term.to_string(),
            self.committed_index.to_string(),
            data(self.keys.to_string()),
            data(human_bytes(self.bytes)),
            human_bytes(self.log_bytes),
            if lagging.is_empty() { "-".into() } else { lagging.join(", ") },
        ]
    }
}

/// A leader whose node did not answer here, though a replica has heard from it a moment ago: behind a tunnel or a
/// translation of addresses the nodes reach each other, and only some of them are reached from outside. One that has just
/// died is believed to live for as long, which is less than it takes to elect another.
fn heard_of(views: &[(u64, &GroupStatus)], term: u64) -> Option<u64> {
    let is_fresh = |view: &&GroupStatus| {
        view.term == term && view.serving && view.lag_ms.is_some_and(|lag| lag <= HEARSAY_MS_MAX)
    };
    let leader = views.iter().map(|(_, view)| *view).find(is_fresh)?.leader?;
    views.iter().all(|(node, _)| *node != leader).then_some(leader)
}

/// Every known replica. A leader knows how far its followers have come, once they have answered it; otherwise
/// each that answers here is compared with the longest log among them.
fn replicas(views: &[(u64, &GroupStatus)], leader: Option<&GroupStatus>, members: &[u64]) -> Vec<Replica> {
    let followers = leader.map(|view| view.followers.as_slice()).unwrap_or_default();
    let answering = views.iter().map(|(node, _)| *node);
    let nodes: BTreeSet<u64> = answering
        .chain(followers.iter().map(|follower| follower.node))
        .chain(members.iter().copied())
        .collect();
    let longest = views.iter().map(|(_, view)| view.last_index).max().unwrap_or(0);
    let replica = |node| {
        let own = views.iter().find(|(answering, _)| *answering == node).map(|(_, view)| *view);
        // A new leader shows a follower that it has not heard of yet at 0, as if it lacked the whole log.
        let heard_of = followers.iter().find(|follower| follower.node == node && follower.matched_index > 0);
        let known = heard_of.map(|follower| follower.lag_entries);
        let lag_entries = known.or_else(|| Some(longest.saturating_sub(own?.last_index)));
        Replica { node, role: own.map(|view| view.role), lag_entries }
    };
    nodes.into_iter().map(replica).collect()
}

impl Replica {
    /// What is wrong with it, where anything is. One that is out of reach is named even if it lacked nothing when it
    /// was last heard of: nothing says that it still has it.
    fn complaint(&self) -> Option<String> {
        let behind = match self.lag_entries {
            Some(lag) if lag > 0 => format!(" by {lag}"),
            _ => String::new(),
        };
        let away = match self.role {
            None => " (unreachable)",
            Some(Role::Stopped) => " (stopped)",
            Some(_) => "",
        };
        let is_well = behind.is_empty() && away.is_empty();
        (!is_well).then(|| format!("n{}{behind}{away}", self.node))
    }
}

impl Report {
    fn row(&self) -> Vec<String> {
        match &self.status {
            None => vec![
                self.id.map_or("?".into(), |id| format!("n{id}")),
                self.address.clone(),
                format!("unreachable: {}", self.error.as_ref().map_or("no answer", |error| &error.why)),
            ],
            Some(status) => status_row(&self.address, status),
        }
    }
}

fn status_row(address: &str, status: &NodeStatus) -> Vec<String> {
    let leads: Vec<String> = status
        .groups
        .iter()
        .filter(|group| group.role == Role::Leader && group.serving)
        .map(|group| format!("g{}", group.id))
        .collect();
    vec![
        format!("n{}", status.id),
        address.to_owned(),
        status.version.clone(),
        human_time(status.uptime_ms),
        human_bytes(status.disk_bytes),
        human_bytes(status.memory_rss_bytes),
        status.groups.len().to_string(),
        if leads.is_empty() { "-".into() } else { leads.join(" ") },
    ]
}

fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(String::from).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvserver::service::{DiskRoomStatus, FollowerStatus};

    fn report(node: u64, role: Role, term: u64, leader: Option<u64>) -> Report {
        let followers = match role {
            Role::Leader => vec![
                FollowerStatus { node: 2, matched_index: 7, lag_entries: 0 },
                FollowerStatus { node: 3, matched_index: 5, lag_entries: 2 },
            ],
            _ => Vec::new(),
        };
        let status = GroupStatus { id: 1, role, term, leader, followers, keys: 9, ..GroupStatus::default() };
        let group = GroupStatus { serving: true, last_index: 7, ..status };
        let status =
            NodeStatus { id: node, cluster: "c".into(), groups: vec![group], ..NodeStatus::default() };
        Report { id: Some(node), address: format!("h{node}:1"), status: Some(status), error: None }
    }

    fn unreachable(node: u64) -> Report {
        let error = Some("connection refused".to_owned().into());
        Report { id: Some(node), address: format!("h{node}:1"), status: None, error }
    }

    fn summary(reports: Vec<Report>) -> Summary {
        let group = ClusterGroup { id: 1, replicas: vec![1, 2, 3], ..ClusterGroup::default() };
        Summary::of(reports, &[group])
    }

    /// The leader of the newest term is shown with its laggards, and a node that does not answer as such.
    #[test]
    fn a_group_that_serves() {
        let summary = summary(vec![
            report(1, Role::Leader, 7, Some(1)),
            report(2, Role::Follower, 7, Some(1)),
            unreachable(3),
        ]);
        assert!(summary.all_serve());
        let text = summary.to_text();
        assert!(text.contains("n3    h3:1     unreachable: connection refused"), "{text}");
        assert!(text.contains("serving") && text.contains("  n3 by 2 (unreachable)\n"), "{text}");
    }

    /// A node that takes no new data says so below the nodes, with the reason, and one that soon will not as well.
    #[test]
    fn nodes_that_are_short_of_something() {
        let mut reports = vec![report(1, Role::Leader, 7, Some(1)), report(2, Role::Follower, 7, Some(1))];
        let room =
            DiskRoomStatus { room_bytes: 90 << 20, needed_bytes: 80 << 20, total_bytes: 1 << 30, low: true };
        for report in &mut reports {
            report.status.as_mut().expect("it answers").disk_room = Some(room);
        }
        reports[0].status.as_mut().expect("it answers").refuses_data = vec!["disk is full".into()];
        let text = summary(reports).to_text();
        assert!(text.contains("\nn1 takes no new data: disk is full\nn2: disk is filling up: 90"), "{text}");
    }

    /// Spaces are shown once there is another than `default`, which alone holds what the groups hold.
    #[test]
    fn spaces_are_shown() {
        let of = |names: &[&str]| {
            let space = |name: &&str| SpaceJson { name: (*name).to_owned(), ..SpaceJson::default() };
            summary(vec![report(1, Role::Leader, 7, Some(1))])
                .with_spaces(names.iter().map(space).collect())
                .to_text()
        };
        assert!(!of(&["default"]).contains("SPACE"));
        assert!(of(&["default", "billing"]).contains("\nSPACE    KEYS"), "{}", of(&["default", "billing"]));
    }

    /// A replica that lacked nothing when it was last heard of is shown all the same once it does not answer.
    #[test]
    fn a_dead_replica_is_not_hidden() {
        let reports =
            vec![report(1, Role::Leader, 7, Some(1)), unreachable(2), report(3, Role::Follower, 7, Some(1))];
        let text = summary(reports).to_text();
        assert!(text.contains("  n2 (unreachable), n3 by 2\n"), "{text}");
    }

    /// How far a replica is behind of which its leader has not heard is not known, unless it says so itself.
    #[test]
    fn a_replica_not_heard_of() {
        let mut leader = report(1, Role::Leader, 7, Some(1));
        let followers = &mut leader.status.as_mut().expect("it answers").groups[0].followers;
        followers.iter_mut().for_each(|follower| (follower.matched_index, follower.lag_entries) = (0, 7));
        let text = summary(vec![leader, report(2, Role::Follower, 7, Some(1)), unreachable(3)]).to_text();
        assert!(text.ends_with("  n3 (unreachable)\n"), "{text}");
    }

    /// A leader that does not serve, whyever, is shown as its group's leader, leads nothing, and the group does not
    /// serve; nothing is said of a quorum, which it may have.
    #[test]
    fn a_leader_that_does_not_serve() {
        let mut alone = report(1, Role::Leader, 7, Some(1));
        alone.status.as_mut().expect("it answers").groups[0].serving = false;
        let summary = summary(vec![alone, unreachable(2), unreachable(3)]);
        assert!(!summary.all_serve());
        let text = summary.to_text();
        assert!(text.contains("NOT SERVING  n1") && !text.contains("  g1"), "{text}");
        assert!(text.contains("n2 (unreachable), n3 by 2 (unreachable)"), "{text}");
    }

    /// One who still believes to lead an older term, or whose leader does not answer, leaves the group unled.
    #[test]
    fn an_unled_group() {
        let deposed = vec![report(1, Role::Leader, 6, Some(1)), report(2, Role::Candidate, 7, None)];
        let lost = vec![report(2, Role::Follower, 7, Some(1)), unreachable(1)];
        for reports in [deposed, lost] {
            let summary = summary(reports);
            assert!(!summary.all_serve() && summary.to_text().contains("NO LEADER"), "{summary:?}");
        }
        assert!(!summary(vec![]).all_serve());
    }

    /// Where the leader cannot be reached from here, a follower that has just heard from it speaks for the group; one that
    /// has not for a while, or that names a node which says otherwise itself, does not.
    #[test]
    fn a_leader_out_of_reach() {
        let follower = |lag_ms| {
            let mut report = report(2, Role::Follower, 7, Some(1));
            report.status.as_mut().expect("it answers").groups[0].lag_ms = lag_ms;
            report
        };
        let heard = summary(vec![unreachable(1), follower(Some(200)), unreachable(3)]);
        assert!(heard.all_serve() && heard.to_text().contains("serving  n1"), "{heard:?}");
        for lag_ms in [None, Some(HEARSAY_MS_MAX + 1)] {
            assert!(!summary(vec![unreachable(1), follower(lag_ms)]).all_serve());
        }
        let denied = summary(vec![report(1, Role::Follower, 7, None), follower(Some(200))]);
        assert!(!denied.all_serve(), "{denied:?}");
    }

    /// A group none of whose nodes answers is shown as such, beside those that serve, and is not counted as serving.
    #[test]
    fn a_group_out_of_reach() {
        let reports = vec![report(1, Role::Leader, 7, Some(1)), unreachable(2), unreachable(3)];
        let group = |id, replicas| ClusterGroup { id, replicas, ..ClusterGroup::default() };
        let summary = Summary::of(reports, &[group(1, vec![1]), group(2, vec![2, 3])]);
        assert!(!summary.all_serve());
        let text = summary.to_text();
        assert!(text.contains("g1     serving"), "{text}");
        let lost = text.lines().last().expect("there are groups");
        assert!(lost.starts_with("g2     NO LEADER"), "{text}");
        assert!(lost.ends_with("  n2 (unreachable), n3 (unreachable)"), "{text}");
    }

    /// The controller's group is shown among the others, without keys, and counts: a cluster whose controller is unled
    /// does not wholly serve, and a controller alone serves nothing.
    #[test]
    fn the_controller_is_counted() {
        let own = |node, role, leader| GroupStatus {
            id: CONTROLLER,
            role,
            term: 4,
            leader,
            serving: role == Role::Leader && leader == Some(node),
            ..GroupStatus::default()
        };
        let with = |role, leader| {
            let mut report = report(1, Role::Leader, 7, Some(1));
            report.status.as_mut().expect("it answers").groups.insert(0, own(1, role, leader));
            summary(vec![report])
        };
        let led = with(Role::Leader, Some(1));
        assert!(led.all_serve());
        let text = led.to_text();
        let line = text.lines().find(|line| line.starts_with("g0")).expect("it is shown");
        let cells: Vec<&str> = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
        assert_eq!(cells, ["g0", "serving", "n1", "4", "0", "-", "-", "0 B", "-"]);
        let unled = with(Role::Candidate, None);
        assert!(!unled.all_serve() && unled.to_text().contains("g0     NO LEADER"), "{unled:?}");
        let mut alone = led;
        alone.groups.retain(|group| group.id == CONTROLLER);
        assert!(!alone.all_serve());
    }

    /// Without a leader, each replica that answers is compared with the longest log among them.
    #[test]
    fn lag_without_a_leader() {
        let mut short = report(2, Role::Candidate, 7, None);
        short.status.as_mut().expect("it answers").groups[0].last_index = 3;
        let text = summary(vec![unreachable(1), short, report(3, Role::Follower, 7, None)]).to_text();
        assert!(text.contains("  n1 (unreachable), n2 by 4\n"), "{text}");
    }

    /// A move is shown with how far it has come, whichever node drives it; where none is, there is no table.
    #[test]
    fn moves_are_shown() {
        let mut reports = vec![report(1, Role::Leader, 2, Some(1)), report(2, Role::Follower, 2, Some(1))];
        assert!(!Summary::of(reports.clone(), &[]).to_text().contains("MOVE"));
        let (shard, from, to, id, phase) = (7, 1, 2, 9, "copying".to_owned());
        let (copied_bytes, remaining_bytes) = (3 << 20, 5 << 20);
        let moving = MoveStatus {
            shard,
            from,
            to,
            id,
            phase,
            copied_bytes,
            remaining_bytes,
            copies: 1,
            took_ms: 2_000,
        };
        reports[1].status.as_mut().unwrap().moves.push(moving);
        let text = Summary::of(reports, &[]).to_text();
        let line = text.lines().find(|line| line.starts_with("s7")).unwrap();
        let cells: Vec<&str> = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
        assert_eq!(cells, ["s7", "g1", "g2", "copying", "3.0 MiB", "5.0 MiB", "1.5 MiB/s", "2s"]);
    }
}
