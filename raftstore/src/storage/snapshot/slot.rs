//! Beside its current snapshot, a replica's disk has a slot for one more: either a copy of its own machine or one that its
//! leader sends, never both, because the disk bound allows only one.
//!
//! The leader's snapshot has priority: it is newer than the copy would be, and installing it purges the log. So it preempts
//! a copy, and no copy starts until it is installed or has failed. Installing also replaces the machine, which must not
//! happen during a copy.

use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// One replica's slot; see the [module](self).
#[derive(Debug, Default)]
pub(crate) struct SnapshotSlotLock(watch::Sender<SnapshotSlotOccupancy>);

/// The slot's holders and waiters.
#[derive(Debug, Default)]
struct SnapshotSlotOccupancy {
    copying: bool,
    /// Snapshots being received, in the order in which they began. The first holds the slot, the others wait for it.
    receiving: BTreeSet<u64>,
    /// The number of receives started so far.
    received: u64,
    /// Snapshots being installed into the machine.
    installing: u64,
}

impl SnapshotSlotOccupancy {
    /// Whether an incoming snapshot preempts a copy.
    fn has_incoming_snapshot(&self) -> bool {
        !self.receiving.is_empty() || self.installing > 0
    }
}

impl SnapshotSlotLock {
    /// Waits until no snapshot is incoming and no other copy is in progress.
    pub(crate) async fn acquire_for_build(self: &Arc<Self>) -> SnapshotBuildGuard {
        let mut holders = self.0.subscribe();
        while !self.try_acquire_for_build() {
            // `self` owns the sender.
            holders.changed().await.expect("the slot is there as long as a task waits for it");
        }
        SnapshotBuildGuard(self.clone())
    }

    fn try_acquire_for_build(&self) -> bool {
        self.0.send_if_modified(|holders| {
            let free = !holders.copying && !holders.has_incoming_snapshot();
            holders.copying |= free;
            free
        })
    }

    /// Preempts a copy and any earlier receive, and waits until they have ended.
    pub(crate) async fn acquire_for_receive(self: &Arc<Self>) -> ReceiveSlotGuard {
        let mut number = 0;
        self.0.send_modify(|holders| {
            holders.received += 1;
            number = holders.received;
            holders.receiving.insert(number);
        });
        let slot = ReceiveSlotGuard { slot: self.clone(), number };
        self.wait_until(|holders| !holders.copying && holders.receiving.first() == Some(&number)).await;
        slot
    }

    /// Preempts a copy, and waits until it has ended.
    pub(crate) async fn acquire_for_install(self: &Arc<Self>) -> InstallSlotGuard {
        self.0.send_modify(|holders| holders.installing += 1);
        let slot = InstallSlotGuard(self.clone());
        self.wait_until(|holders| !holders.copying).await;
        slot
    }

    async fn wait_until(&self, condition: impl FnMut(&SnapshotSlotOccupancy) -> bool) {
        let mut holders = self.0.subscribe();
        drop(holders.wait_for(condition).await.expect("the slot is there as long as a task waits for it"));
    }
}

/// Held while the machine is copied.
#[derive(Debug)]
pub(crate) struct SnapshotBuildGuard(Arc<SnapshotSlotLock>);

impl SnapshotBuildGuard {
    /// Resolves once the copy is preempted.
    pub(crate) async fn wait_for_preemption(&self) {
        self.0.wait_until(SnapshotSlotOccupancy::has_incoming_snapshot).await;
    }
}

impl Drop for SnapshotBuildGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|holders| holders.copying = false);
    }
}

/// Held while a snapshot's chunks are received, until it is installed.
#[derive(Debug)]
pub(crate) struct ReceiveSlotGuard {
    slot: Arc<SnapshotSlotLock>,
    number: u64,
}

impl ReceiveSlotGuard {
    /// Resolves once the leader sends another snapshot in the place of this one.
    pub(crate) async fn wait_for_preemption(&self) {
        self.slot.wait_until(|holders| holders.receiving.last() > Some(&self.number)).await;
    }
}

impl Drop for ReceiveSlotGuard {
    fn drop(&mut self) {
        self.slot.0.send_modify(|holders| {
            holders.receiving.remove(&self.number);
        });
    }
}

/// Held while a snapshot replaces the machine.
#[derive(Debug)]
pub(crate) struct InstallSlotGuard(Arc<SnapshotSlotLock>);

impl Drop for InstallSlotGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|holders| holders.installing -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::future::Future;
    use std::pin::pin;

    fn waits(future: impl Future) -> bool {
        pin!(future).now_or_never().is_none()
    }

    /// An incoming snapshot preempts a copy, and no other copy starts until it is installed or has failed.
    #[tokio::test]
    async fn a_copy_gives_way() {
        let slot = Arc::new(SnapshotSlotLock::default());
        let copy = slot.acquire_for_build().await;
        assert!(waits(slot.acquire_for_build()), "one copy at a time");
        assert!(waits(copy.wait_for_preemption()));
        let mut receive = Box::pin(slot.acquire_for_receive());
        assert!(waits(&mut receive), "not before the copy is gone");
        assert!(!waits(copy.wait_for_preemption()));
        drop(copy);
        let received = receive.await;
        assert!(waits(slot.acquire_for_build()));
        let installed = slot.acquire_for_install().await;
        drop(received);
        assert!(waits(slot.acquire_for_build()), "not before the machine is replaced");
        drop(installed);
        assert!(!waits(slot.acquire_for_build()));
    }

    /// Of two snapshots, the later one is received once the other is gone. A receiver that stops waiting leaves no state
    /// behind.
    #[tokio::test]
    async fn the_later_one_is_received() {
        let slot = Arc::new(SnapshotSlotLock::default());
        let first = slot.acquire_for_receive().await;
        assert!(waits(first.wait_for_preemption()));
        assert!(waits(slot.acquire_for_receive()), "and given up at once");
        assert!(waits(first.wait_for_preemption()));
        let mut second = Box::pin(slot.acquire_for_receive());
        assert!(waits(&mut second) && !waits(first.wait_for_preemption()));
        drop(first);
        let second = second.await;
        assert!(waits(second.wait_for_preemption()));
        drop(second);
        assert!(!waits(slot.acquire_for_build()));
    }
}
