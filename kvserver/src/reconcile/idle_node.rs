//! Gives work to a node that holds no data, or logs how to.
//!
//! The controller spreads existing replicas over new nodes by itself, but a cluster with few groups has too few
//! replicas for all nodes. From level 4 on, the [`ShardBalancer`] adds groups, and this task only logs.
//!
//! Below that level, a node that has just joined such a cluster adds a group. It uses the operator's own command,
//! which every build executes alike, on condition of the epoch that it examined: of several new nodes one succeeds, and
//! a repeated or delayed request changes nothing.

use common::btree::CollectBTree;
use proto::{
    AddGroupsSpec, ClusterMap, ControllerChange, ControllerError, Epoch, FormatLevel, GroupId, GroupView,
    NodeId, NodeState,
};
use raftstore::sleep_aligned;
use shardctrler::{ControllerHandle, ExecuteError, ShardBalancer, growth_obstacle};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);

/// See the [module](self).
pub(crate) struct IdleNodeWorkAssigner {
    pub(crate) node: NodeId,
    pub(crate) controller: Arc<ControllerHandle>,
    /// Whether this process joined a running cluster with an empty disk.
    pub(crate) is_newcomer: bool,
    /// The setting `spread_groups`.
    pub(crate) spread_groups: Arc<AtomicBool>,
}

impl IdleNodeWorkAssigner {
    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        let mut unchanged: Option<(Epoch, Instant)> = None;
        let mut logged = None;
        loop {
            sleep_aligned(CHECK_INTERVAL).await;
            let Some(map) = self.controller.map().borrow().clone() else { continue };
            if !is_idle(&map, self.node) {
                self.is_newcomer &= !data_groups(&map).any(|view| view.voters.contains_key(&self.node));
                logged = None;
                continue;
            }
            let epoch = map.shard_map.epoch;
            let since = unchanged.filter(|(seen, _)| *seen == epoch).map_or_else(Instant::now, |(_, at)| at);
            unchanged = Some((epoch, since));
            let obstacle = match self.add_group_blocker(&map) {
                None if since.elapsed() >= ShardBalancer::QUIET_TIME && !self.has_balancer() => {
                    unchanged = None;
                    match self.try_add_group(&map).await {
                        Ok(Some(obstacle)) => Some(obstacle),
                        Ok(None) => continue,
                        Err(error) => {
                            tracing::info!(%error, "adding a group for this node failed, and is tried again");
                            continue;
                        }
                    }
                }
                // The controller's rejection stands until the next request.
                None if logged.is_some_and(|(at, _)| at == epoch) => continue,
                obstacle => obstacle,
            };
            if logged.replace((epoch, obstacle)).is_none_or(|(_, previous)| previous != obstacle) {
                self.log_idle_node(obstacle);
            }
        }
    }

    fn has_balancer(&self) -> bool {
        *self.controller.level().borrow() >= FormatLevel::CLUSTER_SETTINGS
    }

    fn log_idle_node(&self, obstacle: Option<&str>) {
        let outlook = match obstacle {
            Some(obstacle) => format!("no group is added for it because {obstacle}"),
            None => format!(
                "groups are added as needed after {} s without changes",
                ShardBalancer::QUIET_TIME.as_secs()
            ),
        };
        tracing::info!(
            node = %self.node,
            "this node holds no data and only forwards requests: `flotilla group add` gives it a share, and \
             `flotilla node drain` moves another node's replicas here; {outlook}"
        );
    }

    /// Why no group is added at this map, if none is.
    fn add_group_blocker(&self, map: &ClusterMap) -> Option<&'static str> {
        let groups = data_groups(map).count();
        let obstacles = [
            (!self.spread_groups.load(Ordering::Relaxed), "spread_groups is off"),
            (!self.is_newcomer && !self.has_balancer(), "it has not just joined the cluster"),
            (groups >= map.shard_map.shards as usize, "every group has only one shard"),
            (groups >= map.nodes.len(), "there are as many groups as nodes; check its weight and zone"),
        ];
        let own = obstacles.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle));
        let attributes = self.controller.attributes().borrow().clone();
        own.or_else(|| growth_obstacle(map, &attributes.balancer))
    }

    /// Adds one group, unless that would undo an operator's decision; then it returns that obstacle.
    async fn try_add_group(&self, map: &ClusterMap) -> Result<Option<&'static str>, ExecuteError> {
        let expect = Some(map.shard_map.epoch);
        let plan = self.controller.plan(expect, ControllerChange::ShardRebalance, CONTROLLER_TIMEOUT).await?;
        if !plan.moves.is_empty() {
            return Ok(Some("an operator placed shards by hand; `flotilla shard rebalance` releases them"));
        }
        // Ids are never reused, so the controller refuses this one if any group was ever removed.
        let group = GroupId(data_groups(map).count() as u64 + 1);
        let change =
            ControllerChange::GroupAdd { groups: AddGroupsSpec::Ids([group].collect_set()), weight: 1 };
        match self.controller.execute(expect, change, CONTROLLER_TIMEOUT).await {
            Ok(_) => {
                tracing::info!(node = %self.node, %group, "added a group so that this node gets a share of the data");
                Ok(None)
            }
            Err(ExecuteError::Refused(ControllerError::GroupIdUsed { .. })) => {
                Ok(Some("an operator has removed or numbered groups by hand"))
            }
            Err(error) => Err(error),
        }
    }
}

fn data_groups(map: &ClusterMap) -> impl Iterator<Item = &GroupView> {
    map.groups.iter().filter(|view| view.group != GroupId::CONTROLLER)
}

/// Whether `node` is up, and neither holds nor awaits a replica of a data group.
fn is_idle(map: &ClusterMap, node: NodeId) -> bool {
    let is_up = map.nodes.iter().any(|view| view.node == node && view.state == NodeState::Up);
    is_up
        && !data_groups(map).any(|view| view.replicas.contains_key(&node) || view.voters.contains_key(&node))
}
