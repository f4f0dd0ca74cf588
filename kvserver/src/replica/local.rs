//! The replicas on this node, found by their group.

use crate::replica::Replica;
use kvserver_machine::KvMachine;
use proto::GroupId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use tokio::sync::watch;

/// The replicas on this node, by group.
#[derive(Default)]
pub(crate) struct LocalReplicas {
    by_group: RwLock<BTreeMap<GroupId, Arc<Replica>>>,
    are_opened: AtomicBool,
    /// The replicas that the reconciler has yet to close, the controller's too, each with an index at which its state was wrong.
    pub(crate) diverged: watch::Sender<BTreeMap<GroupId, u64>>,
}

impl LocalReplicas {
    pub(crate) fn get(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.by_group.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    /// All local replicas, in order.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.by_group.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// The replicas that lead their groups, in order; not one that was elected while it still loads a snapshot.
    pub(crate) fn leading_replicas(&self) -> impl Iterator<Item = Arc<Replica>> {
        self.all().into_iter().filter(|replica| replica.group.leads() && !replica.group.is_loading_snapshot())
    }

    /// What deleting all keys of their trees would add to their memory. Blocks while a replica is busy.
    pub(crate) fn tree_reserve_bytes(&self) -> u64 {
        let bytes = |replica: &Arc<Replica>| replica.group.read_stale(KvMachine::tree_reserve_bytes);
        self.all().iter().map(bytes).fold(0, u64::saturating_add)
    }

    /// Records that the replicas on the disk have been opened after a start.
    pub(crate) fn mark_opened(&self) {
        self.are_opened.store(true, Ordering::Relaxed);
    }

    /// Whether the replicas on the disk have been opened since the start, and so take their memory.
    pub(crate) fn are_opened(&self) -> bool {
        self.are_opened.load(Ordering::Relaxed)
    }

    /// Has the replica of `group` closed and rebuilt.
    pub(crate) fn report_divergence(&self, group: GroupId, index: u64) {
        self.diverged.send_modify(|diverged| diverged.extend([(group, index)]));
    }

    pub(crate) fn insert(&self, replica: Arc<Replica>) {
        let group = replica.group.id();
        self.by_group.write().unwrap_or_else(PoisonError::into_inner).insert(group, replica);
    }

    pub(crate) fn remove_replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.by_group.write().unwrap_or_else(PoisonError::into_inner).remove(&group)
    }
}
