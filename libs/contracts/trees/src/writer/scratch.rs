//! Scratch records hold bytes that a later command must read, which it could not do with a value. A timer removes each, so a client
//! that dies leaves nothing behind.

use super::{ScratchRecordName, Timer, TreeWriter};
use crate::limits::STAGED_PARTS_MAX;
use crate::outcome::TreeOutcome;
use crate::store::TreeStore;

/// How long a part waits for the rest of its command.
const STAGED_PART_TTL_MS: u64 = 60_000;

impl<S: TreeStore> TreeWriter<'_, S> {
    pub(super) fn scratch(&self, name: ScratchRecordName<'_>) -> Option<&[u8]> {
        self.store.scratch(&self.timer_key(Timer::Scratch(name)))
    }

    pub(super) fn set_scratch(&mut self, name: ScratchRecordName<'_>, value: Option<&[u8]>, ttl_ms: u64) {
        let key = self.timer_key(Timer::Scratch(name));
        self.store.set_scratch(&key, value);
        self.store.set_timer(&key, value.map(|_| ttl_ms));
    }

    pub(super) fn stage_part(&mut self, upload: u128, part: u8, bytes: &[u8]) -> TreeOutcome {
        self.set_scratch(ScratchRecordName::StagedPart(upload, part), Some(bytes), STAGED_PART_TTL_MS);
        TreeOutcome { revision: self.state.revision, has_succeeded: true, amount: 0 }
    }

    /// Removes the whole upload, and joins its first `parts`. `None` if one of those is missing.
    pub(super) fn take_staged(&mut self, upload: u128, parts: u8) -> Option<Vec<u8>> {
        let staged: Option<Vec<&[u8]>> =
            (0..parts).map(|part| self.scratch(ScratchRecordName::StagedPart(upload, part))).collect();
        let bytes = staged.map(|staged| staged.concat());
        for part in 0..STAGED_PARTS_MAX {
            self.set_scratch(ScratchRecordName::StagedPart(upload, part), None, 0);
        }
        bytes
    }
}
