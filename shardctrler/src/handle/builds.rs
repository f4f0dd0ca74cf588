//! Which builds the cluster's nodes run, by their own word: what an operator looks at while builds are exchanged, and what
//! speaks against raising the cluster's level. And what the level is where the map does not tell.

use super::ControllerHandle;
use crate::api::{Build, Question, SPACE_USAGE_SERVICE, Word};
use bytes::Bytes;
use futures_util::future::join_all;
use proto::{ClusterMap, ControllerError, Level, NodeId, NodeSpec, NodeState, NodeView};
use raftstore::{CallError, Refusal};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often other nodes are asked for the level, until this one has found out.
const LEVEL_PACE: Duration = Duration::from_secs(2);

/// How long a node that joins may take to say which build it runs.
const NEWCOMER_TIME_MAX: Duration = Duration::from_millis(500);

/// What each node of the map says, or why it said nothing.
pub type Builds = BTreeMap<NodeId, Result<Build, String>>;

impl ControllerHandle {
    /// Asks all nodes of the map which builds they run. One of a build that does not know the question reads what the first
    /// release does, as far as it can be counted on.
    pub async fn builds(&self, map: &ClusterMap, deadline: Duration) -> Builds {
        self.builds_of(map.nodes.iter().map(|view| (view.node, &*view.spec.peer)), deadline).await
    }

    /// As [`builds`](Self::builds), of nodes that are reached at these addresses.
    pub(super) async fn builds_of(
        &self,
        nodes: impl Iterator<Item = (NodeId, &str)>,
        deadline: Duration,
    ) -> Builds {
        let until = Instant::now() + deadline;
        let asked = nodes.map(|(node, peer)| async move {
            if node == self.host.node() {
                return (node, Ok(self.own_build()));
            }
            let build = match self.ask(node, peer, &Question::Build, until).await {
                Ok(Word::Build(build)) => Ok(build),
                Ok(other) => Err(format!("the answer makes no sense: {other:?}")),
                Err(CallError::Refused(Refusal::Unsupported(_))) => {
                    self.earlier_build(node, peer, until).await
                }
                Err(error) => Err(error.to_string()),
            };
            (node, build)
        });
        join_all(asked).await.into_iter().collect()
    }

    /// What this node says of its build.
    pub(super) fn own_build(&self) -> Build {
        let is_found = *self.is_level_found.borrow();
        Build::own(is_found.then(|| *self.level.borrow()))
    }

    /// Which build that keeps no levels a node runs: one that knows spaces, and so has its cluster at their level, or the first
    /// release.
    async fn earlier_build(&self, node: NodeId, peer: &str, until: Instant) -> Result<Build, String> {
        let left = until.saturating_duration_since(Instant::now());
        match self.host.call(node, peer, SPACE_USAGE_SERVICE, Bytes::new(), left).await {
            Ok(_) => Ok(Build::earlier(true)),
            Err(CallError::Refused(Refusal::Unsupported(_))) => Ok(Build::earlier(false)),
            Err(error) => Err(error.to_string()),
        }
    }

    /// All nodes read this level, as the map tells.
    pub fn vouch(&self, level: Level) {
        if level > Level::FIRST {
            self.note_level(level);
        }
    }

    /// This node's disk speaks for a level: it was a member of such a cluster before levels were kept. It may be the only one,
    /// and so says nothing against a node that knows better.
    pub fn suppose(&self, level: Level) {
        *self.supposed.lock().unwrap_or_else(PoisonError::into_inner) = level;
    }

    /// The cluster's level, once this node has found out. It may rise later.
    pub async fn found_level(self: Arc<Self>) -> Level {
        let mut is_found = self.is_level_found.subscribe();
        while !*is_found.borrow_and_update() {
            is_found.changed().await.expect("the handle keeps the sender");
        }
        *self.level.borrow()
    }

    fn note_level(&self, level: Level) {
        self.level.send_if_modified(|known| {
            let rises = level > *known;
            *known = level.max(*known);
            rises
        });
        self.is_level_found.send_if_modified(|is_found| !std::mem::replace(is_found, true));
    }

    /// Finds out at which level the cluster is where the map tells none but the first, which is the case with clusters of
    /// builds that kept no levels, too. Once it is known to be the first, the map alone raises it.
    pub(super) async fn find_level(self: Arc<Self>) {
        let (mut is_found, mut map) = (self.is_level_found.subscribe(), self.map.subscribe());
        loop {
            let known = map.wait_for(Option::is_some).await.ok().and_then(|map| map.clone());
            let Some(known) = known.filter(|_| !*is_found.borrow_and_update()) else { return };
            let builds = self.builds(&known, LEVEL_PACE).await;
            let supposed = *self.supposed.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(level) = told_level(&known, &builds, supposed) {
                self.note_level(level);
            }
            // Late or not: the loop looks at what is known.
            drop(timeout(LEVEL_PACE, is_found.changed()).await);
        }
    }

    /// Refuses a node that could not read what the cluster writes. Where the map tells the level, such a node knows no map and
    /// does not come so far. One that does not say which build it runs is let in.
    ///
    /// # Errors
    /// [`ControllerError::Invalid`], which every build understands.
    pub(super) async fn check_newcomer(&self, node: NodeId, spec: &NodeSpec) -> Result<(), ControllerError> {
        let level = *self.level.borrow();
        if level == *self.agreed.lock().unwrap_or_else(PoisonError::into_inner) || spec.peer.is_empty() {
            return Ok(());
        }
        let builds = self.builds_of(std::iter::once((node, &*spec.peer)), NEWCOMER_TIME_MAX).await;
        let reads = |build: &Build| build.latest.max(build.level) >= level.0;
        match builds.values().flatten().all(reads) {
            true => Ok(()),
            false => {
                let why = format!(
                    "{node} runs a build that does not read what this cluster writes, start it with a later one"
                );
                Err(ControllerError::Invalid { why })
            }
        }
    }
}

/// The highest level that all first members of a cluster read.
///
/// # Errors
/// Which of them has not said what it reads.
pub(super) fn common_level(builds: &Builds) -> Result<Level, String> {
    if let Some((node, _)) = builds.iter().find(|(_, build)| build.is_err()) {
        return Err(format!("{node} has not said yet which build it runs"));
    }
    let lowest = builds.values().flatten().map(|build| Level(build.latest)).min();
    Ok(lowest.unwrap_or(Level::LATEST).clamp(Level::FIRST, Level::LATEST))
}

/// The level of a cluster whose map tells none but the first, by its nodes' own words and by that which this node's disk speaks
/// for; `None` while that is open.
///
/// A node that takes it to be the first decides: the first release knows no other. Then one that has found out otherwise. What
/// remains are signs, a disk or a node of a build that knew spaces and kept no levels. They may have been alone with that, and so
/// hold only once all nodes that live have answered.
fn told_level(map: &ClusterMap, builds: &Builds, supposed: Level) -> Option<Level> {
    let heard = || builds.values().flatten();
    if heard().any(|build| build.level == Level::FIRST.0) {
        return Some(Level::FIRST);
    }
    let is_there = |build: &&Build| build.level >= Level::SPACES.0;
    let is_found = heard().filter(is_there).any(|build| build.latest >= Level::SPACES.0);
    let is_sign = supposed >= Level::SPACES || heard().any(|build| is_there(&build));
    let has_answered = |view: &NodeView| matches!(builds.get(&view.node), Some(Ok(_)));
    let are_heard = map.nodes.iter().all(|view| view.state == NodeState::Dead || has_answered(view));
    (is_found || is_sign && are_heard).then_some(Level::SPACES)
}

/// Refuses a level that a node does not read, or may not.
///
/// # Errors
/// [`ControllerError::EarlierBuild`] names the nodes.
pub fn all_read(builds: &Builds, level: Level) -> Result<(), ControllerError> {
    let hindrance = |(node, build): (&NodeId, &Result<Build, String>)| match build {
        Ok(build) if build.latest >= level.0 => None,
        Ok(_) => Some(format!("{node} runs an earlier build")),
        Err(why) => Some(format!("{node} does not say which build it runs ({why}); start it, or remove it")),
    };
    let hindrances: Vec<String> = builds.iter().filter_map(hindrance).collect();
    match hindrances.is_empty() {
        true => Ok(()),
        false => Err(ControllerError::EarlierBuild { why: hindrances.join("; ") }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Controller;
    use proto::{Birth, ControllerChange, ControllerCommand, Incarnation};

    /// A level is raised only where each node has said that it reads it; a later build than this one does.
    #[test]
    fn every_node_counts() {
        let later = Build { version: "9".into(), latest: Level::LATEST.0 + 7, level: 1 };
        let mut builds = Builds::from([(NodeId(1), Ok(Build::own(None))), (NodeId(2), Ok(later))]);
        assert_eq!(all_read(&builds, Level::LATEST), Ok(()));
        builds.insert(NodeId(3), Ok(Build::earlier(true)));
        builds.insert(NodeId(4), Err("no route".into()));
        let why = "n3 runs an earlier build; n4 does not say which build it runs (no route); start it, or remove it";
        assert_eq!(all_read(&builds, Level::LATEST), Err(ControllerError::EarlierBuild { why: why.into() }));
        builds.remove(&NodeId(4));
        assert_eq!(all_read(&builds, Level::FIRST), Ok(()));
    }

    /// A cluster begins at what all of its first nodes read, and not before each has said what that is.
    #[test]
    fn first_nodes_agree() {
        let mut builds =
            Builds::from([(NodeId(1), Ok(Build::own(None))), (NodeId(2), Err("no route".into()))]);
        assert_eq!(common_level(&builds), Err("n2 has not said yet which build it runs".to_owned()));
        let release = Build { latest: Level::SPACES.0, ..Build::own(None) };
        for (second, level) in [
            (Build::own(None), Level::LATEST),
            (release, Level::SPACES),
            (Build::earlier(true), Level::FIRST),
        ] {
            builds.insert(NodeId(2), Ok(second));
            assert_eq!(common_level(&builds), Ok(level));
        }
    }

    /// What a disk or a node of a build without levels speaks for holds once all have answered, and never against a node that
    /// knows the cluster at the first level.
    #[test]
    fn signs_give_way() {
        let spec = |id: u64| {
            let (peer, http, zone) = (format!("h{id}:1"), format!("h{id}:2"), String::new());
            (NodeId(id), NodeSpec { peer, http, zone, weight: 1, incarnation: Incarnation(id.into()) })
        };
        let birth = Birth { shards: 1, groups: 1, replicas: 3, nodes: (1..=3).map(spec).collect() };
        let mut controller = Controller::new();
        let command = ControllerCommand { expect: None, change: ControllerChange::Birth(birth) };
        controller.execute(&command).unwrap();
        let mut map = controller.cluster_map().unwrap();
        let own = |level| Ok(Build::own(level));
        let (first, knows_spaces) = (Ok(Build::earlier(false)), Ok(Build::earlier(true)));
        let silent = || Err("no route".to_owned());
        let (nothing, disk) = (Level::FIRST, Level::SPACES);
        for (supposed, others, level) in [
            (nothing, [own(None), own(None)], None),
            (disk, [own(None), own(None)], Some(Level::SPACES)),
            (disk, [own(None), silent()], None),
            (disk, [own(None), first.clone()], Some(Level::FIRST)),
            (disk, [own(None), own(Some(Level::FIRST))], Some(Level::FIRST)),
            (nothing, [knows_spaces.clone(), knows_spaces.clone()], Some(Level::SPACES)),
            (nothing, [knows_spaces.clone(), silent()], None),
            (nothing, [knows_spaces, first], Some(Level::FIRST)),
            (nothing, [own(Some(Level::SPACES)), silent()], Some(Level::SPACES)),
        ] {
            let builds: Builds = (1..).map(NodeId).zip([own(None)].into_iter().chain(others)).collect();
            assert_eq!(told_level(&map, &builds, supposed), level, "{supposed}: {builds:?}");
        }
        map.nodes[2].state = NodeState::Dead;
        let builds = Builds::from([(NodeId(1), own(None)), (NodeId(2), own(None)), (NodeId(3), silent())]);
        assert_eq!(told_level(&map, &builds, disk), Some(Level::SPACES));
    }
}
