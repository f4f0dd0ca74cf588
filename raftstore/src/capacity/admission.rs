//! Whether this node accepts new data.
//!
//! A node that runs short of a resource keeps serving reads, deletes and consensus, and rejects writes that would grow its
//! data. The disk and memory monitors report a shortage ([`WriteAdmissionGate::refuse`]) and its end ([`WriteAdmissionGate::resume`]). Proposers of
//! new data check first, so a rejected write is in no log and has no effect. Must cost a write almost nothing while there is
//! no shortage.

use crate::capacity::memory::MemoryBudget;
use crate::locks::lock_mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// A resource that a node can run short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ScarceResourceKind {
    /// Free space on the data directory's disk.
    Disk,
    /// Memory that it may use.
    Memory,
}

impl ScarceResourceKind {
    /// All there are.
    pub const ALL: [Self; 2] = [Self::Disk, Self::Memory];

    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Memory => "memory",
        }
    }
}

impl fmt::Display for ScarceResourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The reasons for which a node rejects new data, normally none. Proposers of new data check it first.
#[derive(Debug, Default)]
pub struct WriteAdmissionGate {
    reasons: Mutex<BTreeMap<ScarceResourceKind, Arc<str>>>,
    /// Whether there are any.
    refuses: AtomicBool,
    /// Wakes the one task that notifies peers.
    began: Notify,
    memory: Arc<MemoryBudget>,
}

impl WriteAdmissionGate {
    /// Rejects new data from now on because of a shortage. `why` is a readable reason: how much is available and how much is
    /// needed. Repeated calls replace the reason; only the first is logged.
    pub fn refuse(&self, shortage: ScarceResourceKind, why: impl Into<Arc<str>>) {
        let why = why.into();
        let mut reasons = lock_mutex(&self.reasons);
        if reasons.insert(shortage, Arc::clone(&why)).is_none() {
            tracing::warn!(%shortage, %why, "node takes no new data, reads and deletes go on");
        }
        self.refuses.store(true, Ordering::Relaxed);
        self.began.notify_one();
    }

    /// Waits until new data is refused.
    pub(crate) async fn wait_until_rejecting(&self) -> Arc<str> {
        loop {
            if let Some(why) = self.refusal() {
                return why;
            }
            self.began.notified().await;
        }
    }

    /// Ends a shortage. New data is accepted again once no shortage remains.
    pub fn resume(&self, shortage: ScarceResourceKind) {
        let mut reasons = lock_mutex(&self.reasons);
        if reasons.remove(&shortage).is_some() {
            tracing::info!(%shortage, "the shortage is over, node accepts new data again");
        }
        self.refuses.store(!reasons.is_empty(), Ordering::Relaxed);
    }

    /// Why new data is rejected, if it is.
    pub fn refusal(&self) -> Option<Arc<str>> {
        if !self.refuses.load(Ordering::Relaxed) {
            return None;
        }
        lock_mutex(&self.reasons).values().next().cloned()
    }

    /// Whether new data is rejected for lack of `resource`.
    pub(crate) fn is_short_of(&self, resource: ScarceResourceKind) -> bool {
        self.refuses.load(Ordering::Relaxed) && lock_mutex(&self.reasons).contains_key(&resource)
    }

    /// Reports by how many bytes the node's machines may still grow through what their leaders send. Call it after each
    /// measurement: what followers take is deducted until the next. With nothing to spare, they take only entries and
    /// snapshots that do not grow them.
    pub fn set_spare_memory(&self, bytes: u64) {
        self.memory.set_spare_bytes(bytes);
    }

    /// Reports how far the node is from its memory limit. Once nothing is [spare](Self::set_spare_memory), followers take
    /// entries at a pace in proportion to that.
    pub fn set_free_memory(&self, bytes: u64) {
        self.memory.set_free_bytes(bytes);
    }

    /// The memory that snapshots in transfer will take once they are loaded. It is deducted from what is
    /// [spare](Self::set_spare_memory), and new data must not take it either.
    pub fn promised_memory(&self) -> u64 {
        self.memory.promised_bytes()
    }

    pub(crate) fn memory_budget(&self) -> &Arc<MemoryBudget> {
        &self.memory
    }

    /// All reasons why no new data is taken.
    pub fn reasons(&self) -> BTreeMap<ScarceResourceKind, Arc<str>> {
        lock_mutex(&self.reasons).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// New data is refused as long as there is too little of anything, with the present reason.
    #[test]
    fn every_shortage_counts() {
        let intake = WriteAdmissionGate::default();
        assert_eq!(intake.refusal(), None);
        intake.refuse(ScarceResourceKind::Memory, "1 MiB left");
        intake.refuse(ScarceResourceKind::Disk, "2 MiB left");
        intake.refuse(ScarceResourceKind::Disk, "3 MiB left");
        assert_eq!(intake.refusal().as_deref(), Some("3 MiB left"));
        intake.resume(ScarceResourceKind::Disk);
        assert_eq!(intake.refusal().as_deref(), Some("1 MiB left"));
        assert_eq!(intake.reasons().into_keys().collect::<Vec<_>>(), [ScarceResourceKind::Memory]);
        intake.resume(ScarceResourceKind::Memory);
        intake.resume(ScarceResourceKind::Memory);
        assert_eq!(intake.refusal(), None);
    }
}
