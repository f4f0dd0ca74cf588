//! Gives up the value files that no key refers to, without writing a snapshot.
//!
//! | The current snapshot | The file is released |
//! |---|---|
//! | does not name it | at once |
//! | names it, and commands have deleted or overwritten its values | at once if the disk is full, otherwise by the next snapshot |
//! | names it, and a value has moved to another file | by the next snapshot: a restart would look for the value here |
//!
//! In the second case a restart loads locations that lead nowhere, and replays those commands before any client reads. The snapshot
//! cannot be sent to a follower any more, so the compactor replaces it as soon as another fits.

use crate::consensus::state_machine::SharedStateMachine;
use crate::error::StorageError;
use crate::storage::log::GroupLog;
use crate::storage::snapshot::SnapshotStore;

/// See the [module](self).
pub(crate) struct ValueFileReleaser {
    pub(crate) snapshots: SnapshotStore,
    pub(crate) log: GroupLog,
}

impl ValueFileReleaser {
    /// Releases what it can of the `dead` files. They were sealed before a whole pass through the keys found none of them, in the machine
    /// that had `installed` so many snapshots.
    ///
    /// # Errors
    /// If the storage has stopped.
    pub(super) async fn release(
        &self,
        shared: &SharedStateMachine,
        dead: &[u32],
        installed: u64,
    ) -> Result<(), StorageError> {
        // A snapshot in progress may name the files too.
        let _slot = self.snapshots.writer_slot_lock().acquire_for_build().await;
        if shared.is_loading()
            || shared.installed_snapshot_count() != installed
            || shared.read_values(|machine| machine.has_stable_locations()) != Some(true)
        {
            return Ok(());
        }
        let current = self.snapshots.current_snapshot();
        let (mut named, unnamed): (Vec<u32>, Vec<u32>) = dead
            .iter()
            .copied()
            .partition(|number| current.as_ref().is_some_and(|it| it.has_value_file(*number)));
        shared.values.lock_files().release(&unnamed);
        named.retain(|number| !shared.values.lock_files().has_moved_values(*number));
        let is_full = self.snapshots.disk_reserve().is_refusing();
        if let Some(current) = current.filter(|_| is_full && !named.is_empty()) {
            self.log.sync_committed().await?;
            current.release_value_files(&named);
            shared.values.lock_files().release(&named);
            shared.values.wants_snapshot.send_replace(true);
        }
        Ok(())
    }
}
