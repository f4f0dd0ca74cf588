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
pub(crate) struct SnapshotSlot(watch::Sender<Holders>);

/// The slot's holders and waiters.
#[derive(Debug, Default)]
struct Holders {
    copying: bool,
    /// Snapshots being received, in the order in which they began. The first holds the slot, the others wait for it.
    receiving: BTreeSet<u64>,
    /// How many receives ever began.
    received: u64,
    /// Snapshots being installed into the machine.
    installing: u64,
}

impl Holders {
    /// Whether an incoming snapshot preempts a copy.
    fn comes_in(&self) -> bool {
        !self.receiving.is_empty() || self.installing > 0
    }
}

impl SnapshotSlot {
    /// Waits until no snapshot is incoming and no other copy is in progress.
    pub(crate) async fn copy(self: &Arc<Self>) -> CopySlot {
        let mut holders = self.0.subscribe();
        while !self.try_copy() {
            // `self` owns the sender.
            holders.changed().await.expect("the slot is there as long as a task waits for it");
        }
        CopySlot(self.clone())
    }

    fn try_copy(&self) -> bool {
        self.0.send_if_modified(|holders| {
            let free = !holders.copying && !holders.comes_in();
            holders.copying |= free;
            free
        })
    }

    /// Preempts a copy and any earlier receive, and waits until they have ended.
    pub(crate) async fn receive(self: &Arc<Self>) -> ReceiveSlot {
        let mut number = 0;
        self.0.send_modify(|holders| {
            holders.received += 1;
            number = holders.received;
            holders.receiving.insert(number);
        });
        let slot = ReceiveSlot { slot: self.clone(), number };
        self.reached(|holders| !holders.copying && holders.receiving.first() == Some(&number)).await;
        slot
    }

    /// Preempts a copy, and waits until it has ended.
    pub(crate) async fn install(self: &Arc<Self>) -> InstallSlot {
        self.0.send_modify(|holders| holders.installing += 1);
        let slot = InstallSlot(self.clone());
        self.reached(|holders| !holders.copying).await;
        slot
    }

    async fn reached(&self, condition: impl FnMut(&Holders) -> bool) {
        let mut holders = self.0.subscribe();
        drop(holders.wait_for(condition).await.expect("the slot is there as long as a task waits for it"));
    }
}

/// Held while the machine is copied.
#[derive(Debug)]
pub(crate) struct CopySlot(Arc<SnapshotSlot>);

impl CopySlot {
    /// Resolves once the copy is preempted.
    pub(crate) async fn wanted(&self) {
        self.0.reached(Holders::comes_in).await;
    }
}

impl Drop for CopySlot {
    fn drop(&mut self) {
        self.0.0.send_modify(|holders| holders.copying = false);
    }
}

/// Held while a snapshot's chunks are received, until it is installed.
#[derive(Debug)]
pub(crate) struct ReceiveSlot {
    slot: Arc<SnapshotSlot>,
    number: u64,
}

impl ReceiveSlot {
    /// Resolves once the leader sends another snapshot in the place of this one.
    pub(crate) async fn wanted(&self) {
        self.slot.reached(|holders| holders.receiving.last() > Some(&self.number)).await;
    }
}

impl Drop for ReceiveSlot {
    fn drop(&mut self) {
        self.slot.0.send_modify(|holders| {
            holders.receiving.remove(&self.number);
        });
    }
}

/// Held while a snapshot replaces the machine.
#[derive(Debug)]
pub(crate) struct InstallSlot(Arc<SnapshotSlot>);

impl Drop for InstallSlot {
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
        let slot = Arc::new(SnapshotSlot::default());
        let copy = slot.copy().await;
        assert!(waits(slot.copy()), "one copy at a time");
        assert!(waits(copy.wanted()));
        let mut receive = Box::pin(slot.receive());
        assert!(waits(&mut receive), "not before the copy is gone");
        assert!(!waits(copy.wanted()));
        drop(copy);
        let received = receive.await;
        assert!(waits(slot.copy()));
        let installed = slot.install().await;
        drop(received);
        assert!(waits(slot.copy()), "not before the machine is replaced");
        drop(installed);
        assert!(!waits(slot.copy()));
    }

    /// Of two snapshots the one that begins later is received, once the other is gone. A receiver that gives
    /// up waiting leaves nothing behind.
    #[tokio::test]
    async fn the_later_one_is_received() {
        let slot = Arc::new(SnapshotSlot::default());
        let first = slot.receive().await;
        assert!(waits(first.wanted()));
        assert!(waits(slot.receive()), "and given up at once");
        assert!(waits(first.wanted()));
        let mut second = Box::pin(slot.receive());
        assert!(waits(&mut second) && !waits(first.wanted()));
        drop(first);
        let second = second.await;
        assert!(waits(second.wanted()));
        drop(second);
        assert!(!waits(slot.copy()));
    }
}
