//! The replicas on this node, found by their group.

use crate::machine::KvMachine;
use crate::replica::Replica;
use proto::GroupId;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// A key's memory overhead beyond its own bytes and its value's.
const KEY_OVERHEAD_BYTES: u64 = 128;

/// The replicas on this node, by group.
#[derive(Default)]
pub(crate) struct LocalReplicas(RwLock<BTreeMap<GroupId, Arc<Replica>>>);

impl LocalReplicas {
    pub(crate) fn get(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    /// All local replicas, in order.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// The replicas that lead their groups, in order.
    pub(crate) fn leading_replicas(&self) -> impl Iterator<Item = Arc<Replica>> {
        self.all().into_iter().filter(|replica| replica.group.leads())
    }

    /// The approximate memory use of all keys and values. Blocks while a replica is busy.
    pub(crate) fn data_memory_bytes(&self) -> u64 {
        let taken = |replica: &Arc<Replica>| {
            let usage = replica.group.read_stale(KvMachine::usage);
            usage.bytes + KEY_OVERHEAD_BYTES * usage.keys
        };
        self.all().iter().map(taken).sum()
    }

    pub(crate) fn insert(&self, replica: Arc<Replica>) {
        let group = replica.group.id();
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(group, replica);
    }

    pub(crate) fn remove_replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&group)
    }
}
