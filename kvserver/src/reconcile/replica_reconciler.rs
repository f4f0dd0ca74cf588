//! Opens and drops this node's replicas according to the controller's map.
//!
//! Owns the replicas and the stored list of peers. A replica is opened if the map wants or knows it on this node's current
//! disk. It is dropped only if the group loses nothing: its leader, just confirmed by a quorum, says that this node is not a
//! member, or the whole group has ended. A map may be stale, especially after a start, and so may a report: neither alone
//! ever justifies a drop. The controller's own replica, which supplies the map where it exists, follows the same rules.
//!
//! A damaged or diverged replica stays closed, and is dropped once a quorum without it has added its successor and is verified.

use crate::replica::local::LocalReplicas;
use crate::replica::{Replica, ReplicaSizeLimits};
use crate::startup::cluster_shape::BootstrapClusterShape;
use crate::startup::known_peers::PersistedPeerList;
use crate::startup::voter_readiness::VoterRecoveryReadinessGate;
use crate::verification::{DiscardGuard, DiscardPrecondition, Survivors};
use common::btree::CollectBTree;
use common::task::{SpawnBoxed, join_all};
use kvserver_machine::KvMachine;
use proto::{ClusterMap, Epoch, GroupId, GroupView, Incarnation, NodeId, ShardId, ShardSet};
use raftstore::{Disk, FatalNodeError, Group, Host, Member, MemberError, RaftMemberAddresses, RaftRole};
use shardctrler::{ControllerHandle, ControllerLineage, ControllerMachine};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The delay before unfinished work is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The timeout for asking a leader about its members.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The task that reconciles the local replicas with the map.
pub(crate) struct ReplicaReconciler {
    pub(crate) host: Arc<Host>,
    pub(crate) controller: Arc<ControllerHandle>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) discards: Arc<DiscardGuard>,
    pub(crate) voter_readiness: Arc<VoterRecoveryReadinessGate>,
    pub(crate) bounds: ReplicaSizeLimits,
    /// The cluster's initial shape, from this node's settings or its disk.
    pub(crate) initial_shape: BootstrapClusterShape,
    /// The peers stored on disk.
    pub(crate) known_peers: Option<PersistedPeerList>,
    pub(crate) disk: Arc<dyn Disk>,
}

/// The data groups that the map wants or knows on this node's current disk.
pub(crate) fn expected_groups<'a>(map: &'a ClusterMap, host: &'a Host) -> impl Iterator<Item = GroupId> + 'a {
    let spent: Vec<GroupId> = shardctrler::drained_groups(map).collect();
    let here = map.groups.iter().filter(|view| has_local_replica(view, host));
    here.map(|view| view.group).filter(move |group| *group != GroupId::CONTROLLER && !spent.contains(group))
}

/// The damaged replicas that the map wants or knows on this node's current disk, the controller's too, each with its damage.
pub(crate) fn expected_damaged_replicas(map: &ClusterMap, host: &Host) -> Vec<(GroupId, String)> {
    let controller =
        map.groups.iter().find(|view| view.group == GroupId::CONTROLLER && has_local_replica(view, host));
    let groups = controller.map(|view| view.group).into_iter().chain(expected_groups(map, host));
    groups.filter_map(|group| Some((group, host.replica_damage(group)?))).collect()
}

/// Whether the map wants or knows a replica on this node's current disk.
fn has_local_replica(view: &GroupView, host: &Host) -> bool {
    let (node, incarnation) = (host.node(), host.incarnation());
    let here = |members: &BTreeMap<NodeId, Incarnation>| members.get(&node) == Some(&incarnation);
    here(&view.replicas) || here(&view.voters) || here(&view.learners)
}

impl ReplicaReconciler {
    /// Runs until it is dropped.
    pub(crate) async fn run(mut self) {
        let mut map = self.controller.map();
        let mut diverged = self.replicas.diverged.subscribe();
        let mut births = JoinSet::new();
        loop {
            while births.try_join_next().is_some() {}
            let known = map.borrow_and_update().clone();
            let done = match known {
                // A node that stored the map's peers would skip the formation at its next start, and join although it was refused.
                Some(_) if self.controller.awaits_formation() => false,
                Some(map) => {
                    self.voter_readiness.observe_map(&map);
                    match self.persist_peers(&map).await {
                        Ok(()) => self.reconcile_replicas(&map, &mut births).await,
                        Err(fatal) => return self.host.fail(fatal),
                    }
                }
                None => true,
            };
            // A damaged log's position may be a foreign one, which peers would hold against the repaired directory.
            let awaits_vouching = !done && !self.host.is_vouched() && !self.host.is_quarantine_pending();
            let changed = async {
                tokio::select! {
                    changed = map.changed() => changed,
                    changed = diverged.changed() => changed,
                    () = self.host.vouched(), if awaits_vouching => Ok(()),
                    () = sleep(RETRY_DELAY), if !done => Ok(()),
                }
            };
            if changed.await.is_err() {
                return;
            }
        }
    }

    /// Persists the map's nodes before anything acts on the map.
    async fn persist_peers(&mut self, map: &ClusterMap) -> Result<(), FatalNodeError> {
        let node = self.host.node();
        if self.controller.was_removed() && !self.controller.has_displaced_successor() {
            return Err(self.controller.removal_error());
        }
        check_cluster_shape(self.initial_shape, map)?;
        if let Err(error) = self.host.save_cluster_id().await {
            tracing::warn!(%node, %error, "cannot store the cluster's id; the next map retries");
        }
        // The next write makes the disk no longer new, so its waiting state must be stored first.
        self.voter_readiness.save_waiting_flag(&self.disk).await?;
        let before = self.known_peers.as_ref();
        let after = before.cloned().unwrap_or_default().updated_from(map, node, self.controller.named());
        if before != Some(&after) {
            after.save(&self.disk).await?;
            self.known_peers = Some(after);
        }
        if self.known_peers.as_ref().is_some_and(|known| known.named > Epoch(0)) {
            self.controller.remembered();
        }
        Ok(())
    }

    /// Opens and drops replicas; returns whether nothing is left to do.
    async fn reconcile_replicas(&self, map: &ClusterMap, births: &mut JoinSet<()>) -> bool {
        let wanted: BTreeSet<GroupId> = expected_groups(map, &self.host).collect_set();
        let (is_vouched, stored) = (self.host.is_vouched(), self.host.stored_groups());
        let mut done = self.close_diverged_replicas(map).await;
        done &= self.reconcile_controller_replica(map).await;
        for view in map.groups.iter().filter(|view| wanted.contains(&view.group)) {
            if let Some(replica) = self.replicas.get(view.group) {
                // One that a failure has stopped may be the best copy.
                if replica.group.status().role != RaftRole::Stopped
                    || !self.host.has_unfinished_drop(view.group).await
                {
                    continue;
                }
                // Its drop failed halfway, and it is wanted again.
                if let Err(fatal) = self.host.drop_group(view.group).await {
                    tracing::warn!(group = %view.group, %fatal, "replica could not be dropped");
                    done = false;
                    continue;
                }
                self.replicas.remove_replica(view.group);
            }
            if self.host.replica_damage(view.group).is_some() {
                continue;
            }
            // The disk may be an older copy of one that has had a replica since.
            if !is_vouched && !stored.contains(&view.group) {
                done = false;
                continue;
            }
            match self.open_replica(map, view).await {
                Ok(replica) => {
                    let spaces =
                        self.controller.spaces().borrow().known_at(*self.controller.level().borrow());
                    births.spawn_boxed(async move { replica.bootstrap_shards(spaces).await });
                }
                Err(fatal) => {
                    tracing::warn!(group = %view.group, %fatal, "replica could not be opened");
                    done = false;
                }
            }
        }
        self.replicas.mark_opened();
        done &= self.replace_damaged_replicas(map).await;
        // A replica that was never added to its group has nothing on disk.
        let open = self.replicas.all().into_iter().map(|replica| replica.group.id());
        let stored = self.host.stored_groups().into_iter().filter(|group| *group != GroupId::CONTROLLER);
        let held: BTreeSet<GroupId> = stored.chain(open).collect_set();
        for group in held.difference(&wanted) {
            // The attributes are never older than the map.
            let is_given_up = self.controller.attributes().borrow().given_up.contains_key(group);
            done &= if is_given_up {
                self.close_replica(*group).await
            } else {
                self.drop_replica_if_safe(map, *group).await
            };
        }
        done
    }

    /// Asks the groups to replace the damaged replicas, and drops those that they have replaced; returns whether nothing is left to do.
    async fn replace_damaged_replicas(&self, map: &ClusterMap) -> bool {
        let (host, epoch) = (&self.host, map.shard_map.epoch);
        let damaged = expected_damaged_replicas(map, host);
        if damaged.is_empty() && !host.is_quarantine_pending() {
            return true;
        }
        let requests = Vec::from_iter(damaged.iter().map(|(group, _)| self.is_replaced(*group)));
        let are_replaced = join_all(requests).await;
        // Until a group has replaced one, the directory stays as it is, and an operator may repair it.
        if !damaged.is_empty() && !are_replaced.contains(&true) {
            return false;
        }
        // An older map may lack a group that counts on this disk, or still show the votes that it has lost.
        if !self.controller.is_current(epoch, REQUEST_TIMEOUT).await {
            return false;
        }
        let Some(_alone) = self.controller.lock_replica(ControllerLineage::of(epoch)).await else {
            return false;
        };
        if let Err(fatal) = host.quarantine_log().await {
            tracing::warn!(%fatal, "cannot begin a new log beside the damaged one");
            return false;
        }
        self.voter_readiness.wait_again();
        for ((group, cause), is_replaced) in damaged.into_iter().zip(are_replaced) {
            if is_replaced {
                match host.drop_group(group).await {
                    Ok(()) => {
                        tracing::warn!(%group, cause, "damaged replica is dropped, and rebuilt from the leader")
                    }
                    Err(fatal) => tracing::warn!(%group, %fatal, "replica could not be dropped"),
                }
            }
        }
        false
    }

    /// Asks the group to replace a damaged replica; returns whether that may be dropped.
    async fn is_replaced(&self, group: GroupId) -> bool {
        let discard =
            DiscardPrecondition { group, shard: None, survivors: Survivors::VotersWithout(self.host.node()) };
        self.host.request_replacement(group).await
            && self.discards.check(discard, REQUEST_TIMEOUT).await.is_ok()
    }

    /// Closes the diverged replicas, which then count as damaged; returns whether none is left.
    async fn close_diverged_replicas(&self, map: &ClusterMap) -> bool {
        let diverged = self.replicas.diverged.borrow().clone();
        for (group, index) in diverged {
            // The controller's replica is opened and closed only under this lock.
            let Some(_alone) = self.controller.lock_replica(ControllerLineage::of(map.shard_map.epoch)).await
            else {
                return false;
            };
            if let Err(error) = self.hand_over(group).await {
                tracing::debug!(%group, %error, "a diverged replica leaves its group to an election");
            }
            let cause = format!("its state at entry {index} differs from that of the other replicas");
            tracing::error!(%group, cause, "the replica is closed, and will be rebuilt; check this machine");
            self.host.report_replica_damage(group, cause);
            self.replicas.remove_replica(group);
            if group == GroupId::CONTROLLER {
                self.controller.set_group(None);
            }
            if self.host.close_group(group).await.is_err() {
                return false;
            }
            self.replicas.diverged.send_modify(|diverged| diverged.retain(|other, _| *other != group));
        }
        true
    }

    /// Transfers the leadership of `group`, if this node has it.
    async fn hand_over(&self, group: GroupId) -> Result<(), MemberError> {
        match (self.replicas.get(group), self.controller.group().filter(|own| own.id() == group)) {
            (Some(replica), _) => replica.group.hand_over(None, REQUEST_TIMEOUT).await,
            (_, Some(own)) => own.hand_over(None, REQUEST_TIMEOUT).await,
            _ => Ok(()),
        }
    }

    /// Stops a replica of a group that is given up; returns whether it did. Its data may be the last copy, and stays.
    async fn close_replica(&self, group: GroupId) -> bool {
        if self.replicas.remove_replica(group).is_some() {
            tracing::warn!(%group, "the group is given up; its replica stays on the disk until `flotilla group forget {group}`");
        }
        self.host.close_group(group).await.is_ok()
    }

    /// Opens the controller's replica as a learner, or drops it; returns whether nothing is left to do. Its initial members
    /// open theirs at startup, and no other node opens one until the map knows the group.
    async fn reconcile_controller_replica(&self, map: &ClusterMap) -> bool {
        let Some(view) = map.groups.iter().find(|view| view.group == GroupId::CONTROLLER) else {
            return true;
        };
        let Some(_alone) = self.controller.lock_replica(ControllerLineage::of(map.shard_map.epoch)).await
        else {
            tracing::warn!(
                "a rebuild of the controller is unfinished: if it has ended, run `flotilla controller rebuild` again"
            );
            return true;
        };
        let is_open = self.controller.group().is_some();
        match (has_local_replica(view, &self.host), is_open) {
            (true, true) => true,
            (true, false) if self.host.replica_damage(GroupId::CONTROLLER).is_some() => false,
            (true, false) => {
                match self.host.open_learner(GroupId::CONTROLLER, ControllerMachine::new).await {
                    Ok(group) => {
                        tracing::info!(node = %self.host.node(), group = %GroupId::CONTROLLER, "replica is open");
                        self.controller.set_group(Some(group));
                        true
                    }
                    Err(fatal) => {
                        tracing::warn!(group = %GroupId::CONTROLLER, %fatal, "replica could not be opened");
                        false
                    }
                }
            }
            // A founder on a new disk has opened one, which has nothing on that disk.
            (false, _) if is_open || self.host.stored_groups().contains(&GroupId::CONTROLLER) => {
                self.drop_replica_if_safe(map, GroupId::CONTROLLER).await
            }
            (false, _) => true,
        }
    }

    /// Opens a replica as an initial member, if it is one and has not been replaced, or else as a learner.
    async fn open_replica(&self, map: &ClusterMap, view: &GroupView) -> Result<Arc<Replica>, FatalNodeError> {
        let (node, incarnation) = (self.host.node(), self.host.incarnation());
        // A stale map may show the vote of a dropped replica, whose successor must not found the group again.
        let has_dropped = self.host.has_dropped_replica(view.group).await;
        let is_first = !has_dropped
            && view.first.get(&node) == Some(&incarnation)
            && view.voters.get(&node) == Some(&incarnation);
        let history_bytes_max = self.bounds.history_bytes_max;
        let machine = move || KvMachine::with_history_limit(history_bytes_max);
        let group: Group<KvMachine> = match is_first {
            true => self.host.open_group(view.group, machine).await?,
            false => self.host.open_learner(view.group, machine).await?,
        };
        if is_first {
            group.bootstrap_pinned(&initial_members(map, view)).await?;
        }
        // From here on it knows its members, if it has any.
        group.is_initialized().await?;
        tracing::info!(%node, group = %view.group, is_first, "replica is open");
        let born = if is_first { initial_shards(map, view.group) } else { ShardSet::default() };
        let replica = Arc::new(Replica::new(group, born, self.bounds));
        self.replicas.insert(replica.clone());
        Ok(replica)
    }

    /// Drops a replica if that is safe; returns whether it did.
    async fn drop_replica_if_safe(&self, map: &ClusterMap, group: GroupId) -> bool {
        let node = self.host.node();
        if self.host.is_quarantine_pending() {
            return false;
        }
        // From here on no leader can add the replica: a request for its identity gets no answer.
        let Ok(claim) = self.host.claim_replica_for_drop(group) else { return false };
        let view = map.groups.iter().find(|view| view.group == group);
        let ended = match view {
            // The group serves nothing and will not be wanted again.
            Some(_) if shardctrler::drained_groups(map).any(|spent| spent == group) => true,
            Some(view) => {
                let members = view.voters.keys().filter(|member| **member != node);
                match self.controller.is_member(group, node, members, REQUEST_TIMEOUT).await {
                    Some(false) => true,
                    Some(true) | None => return false,
                }
            }
            // The map may not know it yet.
            None if group == GroupId::CONTROLLER => return true,
            None => true,
        };
        // The map must still be the controller's current one.
        if !(ended && self.controller.is_current(map.shard_map.epoch, REQUEST_TIMEOUT).await) {
            return false;
        }
        let removed = self.replicas.remove_replica(group);
        if group == GroupId::CONTROLLER {
            self.controller.set_group(None);
        }
        match self.host.drop_claimed_group(claim).await {
            Ok(()) => {
                tracing::info!(%node, %group, "replica is dropped");
                true
            }
            Err(fatal) => {
                tracing::warn!(%node, %group, %fatal, "replica could not be dropped");
                // The next round finds and drops the remains.
                removed.into_iter().for_each(|replica| self.replicas.insert(replica));
                false
            }
        }
    }
}

/// Checks that this node's bootstrap settings match the cluster's.
///
/// # Errors
/// [`FatalNodeError::Config`] that names what differs.
fn check_cluster_shape(born: BootstrapClusterShape, map: &ClusterMap) -> Result<(), FatalNodeError> {
    let (shards, groups) = (map.shard_map.shards, map.groups_at_birth);
    for (field, here, there) in [("shards", born.shards, shards), ("groups", born.groups, groups)] {
        let joined = field == "groups" && here == 0;
        if here != there && !joined {
            return Err(FatalNodeError::Config(format!(
                "{field} is {here} here, the cluster was born with {there}"
            )));
        }
    }
    Ok(())
}

/// A group's initial shards: those that the shared map assigns to it. A shard that moved to it later is already in its log
/// and is not bootstrapped again.
fn initial_shards(map: &ClusterMap, group: GroupId) -> ShardSet {
    let is_born = group.0 <= u64::from(map.groups_at_birth);
    let own = map.shard_map.runs.iter().filter(|run| is_born && run.owner == group);
    own.flat_map(|run| (run.first.0..run.first.0 + run.count).map(ShardId)).collect()
}

/// A group's initial members with their current addresses.
fn initial_members(map: &ClusterMap, view: &GroupView) -> BTreeMap<NodeId, Member> {
    let address = |node: &NodeId| {
        let view = map.nodes.iter().find(|view| view.node == *node);
        view.map(|view| RaftMemberAddresses { peer: view.spec.peer.clone(), http: view.spec.http.clone() })
            .unwrap_or_default()
    };
    let member = |(node, incarnation): (&NodeId, &Incarnation)| {
        (*node, Member { address: address(node), incarnation: *incarnation })
    };
    view.first.iter().map(member).collect_map()
}

#[cfg(test)]
mod tests;
