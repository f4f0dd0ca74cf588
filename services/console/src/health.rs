//! A two-sentence health summary: the problem and its consequence. Outages come first, then risks of an outage, then work in
//! progress.

use crate::figures;
use crate::fleet::{Fleet, Group};
use cluster_health::ResourceShortage;
use proto::GroupId;

/// More names than this are counted instead.
const NAMED_MAX: usize = 4;

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Health {
    /// The problem that needs attention, if any.
    pub(crate) trouble: Option<String>,
    /// What still works.
    pub(crate) rest: String,
    /// The consequence.
    pub(crate) meaning: String,
}

impl Health {
    pub(crate) fn of(fleet: &Fleet) -> Self {
        if fleet.nodes.is_empty() {
            return Self::stopped(
                "No node tells its map.",
                "This page shows the cluster as soon as one does.",
            );
        }
        leaderless(fleet).or_else(|| absent(fleet)).or_else(|| short(fleet)).unwrap_or_else(|| well(fleet))
    }

    fn stopped(trouble: impl Into<String>, meaning: impl Into<String>) -> Self {
        Self { trouble: Some(trouble.into()), rest: String::new(), meaning: meaning.into() }
    }
}

fn leaderless(fleet: &Fleet) -> Option<Health> {
    let groups: Vec<&Group> = fleet.data().filter(|group| group.leader.is_none()).collect();
    if groups.is_empty() {
        let controller = fleet.group(GroupId::CONTROLLER)?;
        let meaning = "Keys are served, but until it has one no shard moves and no node joins.";
        return controller.leader.is_none().then(|| Health::stopped("Group 0 has no leader.", meaning));
    }
    let (have, their) = if groups.len() == 1 { ("has", "its") } else { ("have", "their") };
    let trouble = format!("{} {have} no leader.", named("Group", groups.iter().map(|group| group.id.0)));
    let meaning = match groups.iter().find(|group| group.present < group.quorum()) {
        // Only an operator can restore the quorum.
        Some(group) => format!(
            "Group {} serves again once {} of its {} replicas take part; {} {} now.",
            group.id.0,
            group.quorum(),
            group.voters,
            group.present,
            if group.present == 1 { "does" } else { "do" }
        ),
        None => format!("An election is under way, and {their} keys wait for it."),
    };
    Some(Health::stopped(trouble, meaning))
}

fn absent(fleet: &Fleet) -> Option<Health> {
    let nodes: Vec<(u64, &str)> =
        fleet.nodes.iter().filter_map(|node| Some((node.id.0, node.absence()?))).collect();
    let trouble = match nodes.as_slice() {
        [] => return None,
        [(node, absence)] => format!("Node {node} {absence}."),
        nodes => format!("{} take no part.", named("Node", nodes.iter().map(|(node, _)| *node))),
    };
    let at_risk =
        fleet.data().filter(|group| group.present <= group.quorum() && group.present < group.voters);
    let at_risk: Vec<u64> = at_risk.map(|group| group.id.0).collect();
    let meaning = match at_risk.as_slice() {
        [] => counts(fleet),
        [group] => format!("Group {group} stops if it loses another replica."),
        groups => format!("{} stop if they lose another replica.", named("Group", groups.iter().copied())),
    };
    Some(Health { trouble: Some(trouble), rest: "All groups serve.".into(), meaning })
}

fn short(fleet: &Fleet) -> Option<Health> {
    let is_warning =
        |(_, shortage): &(&u64, &ResourceShortage)| matches!(shortage, ResourceShortage::DiskLow(_));
    Some(match fleet.shortages.iter().min_by_key(is_warning)? {
        (node, ResourceShortage::RefusesData(reasons)) => Health::stopped(
            format!("Node {node} takes no new data."),
            format!("Reads and deletes go on: {}.", reasons[0]),
        ),
        (node, ResourceShortage::DiskLow(room)) => Health {
            trouble: Some(format!("Node {node} runs out of disk.")),
            rest: "All groups serve.".into(),
            meaning: format!(
                "{} are left. Without more room it will refuse new data.",
                figures::bytes(room.room_bytes)
            ),
        },
    })
}

fn well(fleet: &Fleet) -> Health {
    let moving = match fleet.map.moves.len() as u64 {
        0 => String::new(),
        moving => format!(" {} on the move.", figures::counted(moving, "shard")),
    };
    Health { trouble: None, rest: format!("All groups serve.{moving}"), meaning: counts(fleet) }
}

fn counts(fleet: &Fleet) -> String {
    let nodes = figures::counted(fleet.nodes.len() as u64, "node");
    let groups = figures::counted(fleet.data().count() as u64, "group");
    format!("{nodes}, {groups}, {}.", figures::counted(fleet.keys(), "key"))
}

/// `Group 7`, `Groups 1, 2 and 5`, `12 groups`.
fn named(what: &str, ids: impl ExactSizeIterator<Item = u64>) -> String {
    let mut ids: Vec<String> = match ids.len() {
        0..=NAMED_MAX => ids.map(|id| id.to_string()).collect(),
        many => return figures::counted(many as u64, &what.to_lowercase()),
    };
    let last = ids.pop().unwrap_or_default();
    if ids.is_empty() { format!("{what} {last}") } else { format!("{what}s {} and {last}", ids.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::tests::{fleet, replica};
    use cluster_health::status::Role;

    fn told(fleet: &Fleet) -> (Option<String>, String) {
        let Health { trouble, meaning, .. } = Health::of(fleet);
        (trouble, meaning)
    }

    /// The worst problem comes first, and the summary says whether it resolves itself.
    #[test]
    fn the_worst_comes_first() {
        let leader = || Some(replica(Role::Leader, 4, 1, true));
        let follower = || Some(replica(Role::Follower, 4, 1, true));
        let votes = || Some(replica(Role::Candidate, 5, 1, false));
        let says = |trouble: &str, meaning: &str| (Some(trouble.to_owned()), meaning.to_owned());
        assert_eq!(
            told(&fleet([leader(), follower(), follower()])),
            (None, "3 nodes, 1 group, 7 keys.".into())
        );
        assert_eq!(
            told(&fleet([leader(), follower(), None])),
            says("Node 3 does not answer.", "Group 1 stops if it loses another replica.")
        );
        assert_eq!(
            told(&fleet([None, votes(), votes()])),
            says("Group 1 has no leader.", "An election is under way, and its keys wait for it.")
        );
        assert_eq!(
            told(&fleet([None, None, votes()])),
            says(
                "Group 1 has no leader.",
                "Group 1 serves again once 2 of its 3 replicas take part; 1 does now."
            )
        );
        assert_eq!(told(&Fleet::default()).0.as_deref(), Some("No node tells its map."));
    }

    /// A few are named, and many are counted.
    #[test]
    fn names() {
        let named = |last| named("Group", (1..=last).collect::<Vec<_>>().into_iter());
        assert_eq!([named(1), named(2), named(4)], ["Group 1", "Groups 1 and 2", "Groups 1, 2, 3 and 4"]);
        assert_eq!(named(12), "12 groups");
    }
}
