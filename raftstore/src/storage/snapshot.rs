//! A group's snapshots on disk: written piece by piece, current from one instant to the next, removed
//! when no reader needs them any more.
//!
//! A snapshot is first written and made durable, then installed, in two steps: one that a peer sends is whole on
//! this disk before the log is allowed to be replaced by it, and nothing of it remains where it is refused.
//!
//! Pieces (what a machine hands out in one step of a copy, up to 4 MiB) are laid end to end, cut into values
//! and put into tables of at most 32 MiB, the parts: `snap-g1-00000007-p0003` is part 3 of snapshot 7 of
//! group 1. What makes a snapshot current is its **manifest**, and that is an operation in the log's own queue:
//! it goes into the record of the next group commit, and into every segment's checkpoint. So a crash finds the
//! old manifest or the new one, never neither and never half of one; and a purge, which comes after it in the
//! same queue, never reaches the disk without it. Tables that no current manifest names are leftovers, and go
//! when the storage is next opened; a superseded snapshot's go with its last reader.

mod pieces;
mod reader;
mod slot;
mod writer;

pub(crate) use super::snapshot_tables::Snapshot;
pub(crate) use reader::SnapshotReader;
pub(crate) use slot::{CopySlot, ReceiveSlot, SnapshotSlot};
pub(crate) use writer::SnapshotWriter;

use crate::capacity::reserve::Reserve;
use crate::disk::offload;
use crate::error::StorageError;
use crate::storage::log::queue::{Done, Item};
use crate::storage::log::record::Operation;
use crate::storage::log::state::{Group, State};
use crate::storage::shared::Handle;
use crate::storage::snapshot_tables::Stored;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;

/// The longest piece of a copy, in bytes: a value of 4 MiB with all that stands around it.
pub const PIECE_BYTES_MAX: usize = (4 << 20) + (64 << 10);

/// How often is looked whether there is room again.
const ROOM_PACE: Duration = Duration::from_secs(1);

/// One group's snapshots, until the group is forgotten.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore {
    handle: Arc<Handle>,
    group: Arc<Group>,
    slot: Arc<SnapshotSlot>,
    /// The [`State::times_forgotten`] of the group when this was made.
    times_forgotten: u64,
}

impl SnapshotStore {
    pub(crate) fn new(handle: Arc<Handle>, group: Arc<Group>) -> Self {
        let times_forgotten = group.state().times_forgotten;
        Self { handle, group, slot: Arc::default(), times_forgotten }
    }

    /// Where a snapshot beside the current one may be written.
    pub(crate) fn slot(&self) -> &Arc<SnapshotSlot> {
        &self.slot
    }

    /// Whether a snapshot still has a place to go to.
    fn alive(&self) -> Result<(), StorageError> {
        self.handle.shared.alive()?;
        self.check_not_forgotten(&self.group.state())
    }

    /// A copy that is under way when its group is dropped does not end with it, but where it is next written.
    /// Never may it become current.
    fn check_not_forgotten(&self, state: &State) -> Result<(), StorageError> {
        if state.times_forgotten == self.times_forgotten {
            return Ok(());
        }
        Err(StorageError::Refused(format!("{} was dropped while its snapshot was made", self.group.id)))
    }

    /// The room that is kept on the disk.
    pub(crate) fn reserve(&self) -> &Arc<Reserve> {
        &self.handle.shared.reserve
    }

    /// Starts a new snapshot, of about so much data. Dropped unfinished, it leaves nothing behind.
    ///
    /// # Errors
    /// Where the storage has stopped, or the group was forgotten; [`StorageError::NoRoom`] where the disk has not as
    /// much room.
    pub(crate) async fn create(&self, data_bytes: u64) -> Result<SnapshotWriter, StorageError> {
        self.alive()?;
        let reserve = Arc::clone(self.reserve());
        let loan = offload(&self.handle.shared.disk, async move { reserve.lend(data_bytes) }).await??;
        Ok(SnapshotWriter::new(self.clone(), loan))
    }

    /// Waits until the disk may have room for a snapshot of as much data as there is by then.
    ///
    /// # Errors
    /// Where the storage has stopped, or the group was forgotten.
    pub(crate) async fn wait_for_room(&self, data_bytes: impl Fn() -> u64) -> Result<(), StorageError> {
        loop {
            tokio::time::sleep(ROOM_PACE).await;
            self.handle.shared.is_open()?;
            self.alive()?;
            if self.reserve().has_room_to_copy(data_bytes()) {
                return Ok(());
            }
        }
    }

    /// Makes a finished snapshot the one that a restart finds, durably. The one before is removed with its last
    /// reader. Where the current one is newer by its log id, it stays.
    ///
    /// # Errors
    /// Where the disk fails, the storage has stopped or the group was forgotten; the snapshot that was
    /// current stays so.
    pub(crate) async fn install(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        let number = |snapshot: &Snapshot| snapshot.manifest().number;
        if self.current().as_ref().map(number) == Some(number(snapshot)) {
            return Ok(());
        }
        let (tell, told) = oneshot::channel();
        let operation = Operation::Snapshot(Box::new(snapshot.manifest().clone()));
        let item = Item::new(&self.group, operation, Done::Waiter(tell));
        let item = Item { snapshot: Some(Box::new(snapshot.clone())), ..item };
        self.handle.shared.submit(item, |state| self.check_not_forgotten(state)).await?;
        told.await.unwrap_or(Err(StorageError::Closed))
    }

    /// The last indexes of snapshots that are not current any more but still read: a follower that is sent
    /// one needs the log after it.
    pub(crate) fn in_use(&self) -> Vec<u64> {
        self.retired().iter().map(|stored| stored.index()).collect()
    }

    /// Has those of them be sent no further that end before `index`.
    pub(crate) fn withdraw_before(&self, index: u64) {
        for stored in self.retired().iter().filter(|stored| stored.index() < index) {
            stored.withdraw();
        }
    }

    fn retired(&self) -> Vec<Arc<Stored>> {
        let mut state = self.group.state();
        state.durable.retired.retain(|retired| retired.strong_count() > 0);
        state.durable.retired.iter().filter_map(Weak::upgrade).collect()
    }

    /// The snapshot that a restart would find.
    pub(crate) fn current(&self) -> Option<Snapshot> {
        self.group.state().durable.snapshot.clone()
    }
}
