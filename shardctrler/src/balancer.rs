//! The balancer: decides from the nodes' statistics when to add groups, and which shards, replicas and leaders to move.
//!
//! ```text
//!  nodes ── NodeLoadReport ──▶ ShardBalancer, on the controller's leader ── BalancePlan, fenced by the epoch ──▶ the log
//! ```
//!
//! This file decides when to act, [`growth`] how many groups are needed, and [`search`] what moves. All are pure, and take the time
//! as an argument. They may use floating point, because only their result is replicated. A new leader starts with an empty memory
//! and waits again.

mod growth;
mod layout;
mod obstacle;
mod search;
mod shares;
mod summary;

pub use obstacle::{balancing_obstacle, growth_obstacle};
pub use summary::{BalanceSummary, NodeBalance};

use crate::balance_plan::{BalancePlan, BalancerState};
use crate::cluster_change::{ClusterChange, ClusterCommand};
use crate::controller::Controller;
use crate::load::ClusterLoad;
use common::btree::CollectBTree;
use layout::{LoadLayout, Resource, ResourceUsage};
use proto::{ClusterMap, GroupId, GroupView, NodeId, ShardId};
use search::ReliefSearch;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often the statistics of a quiet cluster are examined.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);

/// How long a node must be overloaded with requests before anything moves. It exceeds the window of the rates, so a burst moves
/// nothing.
const OVERLOAD_TIME: Duration = Duration::from_secs(60);

/// How long a shard or leader that moved because of requests is not moved for that reason again.
const COOLDOWN: Duration = Duration::from_secs(600);

/// A relief from requests begins only with this much more margin, so that noise permits no step that the last one just declined.
const START_MARGIN: f64 = 0.05;

/// Plans the moves that give each node its share of bytes and requests.
#[derive(Debug, Default)]
pub struct ShardBalancer {
    /// The latest map and the time of the next round; `None` while there is an obstacle.
    next_round: Option<(Arc<ClusterMap>, Instant)>,
    overloaded_since: BTreeMap<NodeId, Instant>,
    /// When each shard and each group's leader moved because of requests, within the [`COOLDOWN`].
    moved_shards: BTreeMap<ShardId, Instant>,
    moved_leaders: BTreeMap<GroupId, Instant>,
    /// Whether a relief from requests may be unfinished, because a plan has a limited size and must respect the [`COOLDOWN`].
    is_relieving: bool,
}

impl ShardBalancer {
    /// How long nodes, replicas and shards must stay unchanged before the balancer acts. An operator who replaces a machine drains
    /// the old one in this time.
    pub const QUIET_TIME: Duration = Duration::from_secs(30);

    /// Observes the current map, and returns whether it is time to collect statistics and [plan](Self::plan).
    pub fn is_round_due(&mut self, now: Instant, map: Arc<ClusterMap>, state: &BalancerState) -> bool {
        let unchanged = self.next_round.take().filter(|(seen, _)| has_same_placement(seen, &map));
        if unchanged.is_none() {
            self.overloaded_since.clear();
        }
        if !has_choices(&map) || balancing_obstacle(&map, state).is_some() {
            return false;
        }
        let due = unchanged.map_or(now + Self::QUIET_TIME, |(_, due)| due);
        self.next_round = Some((map, due));
        now >= due
    }

    /// Runs a round if one is due. The plan is valid only at the epoch of `controller`.
    pub fn plan(&mut self, now: Instant, controller: &Controller, load: &ClusterLoad) -> Option<BalancePlan> {
        let map = Arc::new(controller.cluster_map().ok()?);
        if !self.is_round_due(now, map.clone(), &controller.attributes().balancer) {
            return None;
        }
        self.next_round = Some((map.clone(), now + ROUND_INTERVAL));
        // A silent node may be about to be declared dead, and a shard of unknown size may be the largest.
        if !load.is_complete(&map) {
            self.overloaded_since.clear();
            return None;
        }
        let plan = plan_new_groups(controller, &map, load)
            .or_else(|| new_search(controller, &map, load).relieve_bytes(true))
            .or_else(|| self.plan_for_requests(now, controller, &map, load))?;
        self.next_round = None;
        Some(plan)
    }

    /// Lifts the cooldowns of the plan that was made at `planned`, because the controller has refused it.
    pub fn forget_plan(&mut self, planned: Instant) {
        self.moved_shards.retain(|_, moved| *moved != planned);
        self.moved_leaders.retain(|_, moved| *moved != planned);
    }

    fn plan_for_requests(
        &mut self,
        now: Instant,
        controller: &Controller,
        map: &ClusterMap,
        load: &ClusterLoad,
    ) -> Option<BalancePlan> {
        let mut search = new_search(controller, map, load);
        let since = |node| (node, self.overloaded_since.get(&node).copied().unwrap_or(now));
        let needs_relief = if self.is_relieving {
            ResourceUsage::is_nearly_overloaded
        } else {
            ResourceUsage::is_overloaded
        };
        self.overloaded_since =
            search.layout.nodes_where(Resource::Requests, needs_relief).map(since).collect();
        let lasting = self.overloaded_since.iter().filter(|(_, since)| now >= **since + OVERLOAD_TIME);
        self.moved_shards.retain(|_, moved| now < *moved + COOLDOWN);
        self.moved_leaders.retain(|_, moved| now < *moved + COOLDOWN);
        search.start_margin = if self.is_relieving { 0.0 } else { START_MARGIN };
        search.fixed_shards.extend(self.moved_shards.keys());
        let mut candidates = controller.leader_candidates();
        candidates.retain(|group, _| !self.moved_leaders.contains_key(group));
        let sources: BTreeSet<NodeId> = lasting.map(|(node, _)| *node).collect_set();
        let Some(plan) = search.relieve_requests(&sources, candidates) else {
            let is_cooling_down = !self.moved_shards.is_empty() || !self.moved_leaders.is_empty();
            self.is_relieving &= is_cooling_down || sources.len() < self.overloaded_since.len();
            return None;
        };
        self.is_relieving = true;
        self.moved_shards.extend(plan.targets.keys().map(|shard| (*shard, now)));
        let is_moved =
            |view: &&GroupView| plan.leaders.get(&view.group).is_some_and(|to| Some(*to) != view.preferred);
        self.moved_leaders.extend(map.groups.iter().filter(is_moved).map(|view| (view.group, now)));
        Some(plan)
    }
}

fn new_search<'a>(controller: &Controller, map: &'a ClusterMap, load: &ClusterLoad) -> ReliefSearch<'a> {
    ReliefSearch::new(LoadLayout::new(map, load), controller.attributes().balancer.pinned.clone())
}

/// Adds the missing groups. Corrects their shares by bytes in the same plan, so that shards are not copied twice.
fn plan_new_groups(controller: &Controller, map: &ClusterMap, load: &ClusterLoad) -> Option<BalancePlan> {
    let new_groups = growth::missing_groups(map, controller.bootstrap_config()?, load);
    if new_groups == 0 || growth_obstacle(map, &controller.attributes().balancer).is_some() {
        return None;
    }
    let change = ClusterChange::Balance(BalancePlan { new_groups, ..BalancePlan::default() });
    let mut grown = controller.clone();
    grown.execute_cluster_command(&ClusterCommand::new(None, change)).ok()?;
    let grown_map = grown.cluster_map().ok()?;
    // Placement by count may also move the replicas of the old groups, which come first on the map.
    let burdens_full_node = |(old, new): (&GroupView, &GroupView)| {
        load.full_nodes.iter().any(|node| new.replicas.contains_key(node) && !old.replicas.contains_key(node))
    };
    if shares::data_groups(map).zip(shares::data_groups(&grown_map)).any(burdens_full_node) {
        return None;
    }
    let search = new_search(&grown, &grown_map, load).without_blocked_moves(&map.shard_map)?;
    let corrections = search.relieve_bytes(false);
    Some(BalancePlan { new_groups, ..corrections.unwrap_or_default() })
}

/// False for a single node, and for a single group that is on every node.
fn has_choices(map: &ClusterMap) -> bool {
    let nodes = map.nodes.len();
    nodes > map.settings.replicas as usize || nodes > 1 && shares::data_groups(map).count() > 1
}

/// The epoch alone would not do: it also rises with each new space.
fn has_same_placement(one: &ClusterMap, other: &ClusterMap) -> bool {
    let is_same =
        |(one, other): (&GroupView, &GroupView)| (one.group, &one.replicas) == (other.group, &other.replicas);
    one.shard_map.epoch == other.shard_map.epoch
        || (&one.nodes, &one.shard_map.runs, one.groups.len())
            == (&other.nodes, &other.shard_map.runs, other.groups.len())
            && one.groups.iter().zip(&other.groups).all(is_same)
}
