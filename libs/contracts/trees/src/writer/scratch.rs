//! Scratch records hold bytes that a later command must read, which it could not do with a value. A timer removes each, so a client
//! that dies leaves nothing behind.

use super::{ScratchName, Timer, TreeWriter};
use crate::PART_BYTES;
use crate::outcome::TreeOutcome;
use crate::store::TreeStore;

/// How long a part waits for the rest of its command.
const STAGED_PART_TTL_MS: u64 = 60_000;

impl<S: TreeStore> TreeWriter<'_, S> {
    pub(super) fn scratch(&self, name: ScratchName<'_>) -> Option<&[u8]> {
        self.store.scratch(&self.timer_key(Timer::Scratch(name)))
    }

    pub(super) fn set_scratch(&mut self, name: ScratchName<'_>, value: Option<&[u8]>, ttl_ms: u64) {
        let key = self.timer_key(Timer::Scratch(name));
        self.store.set_scratch(&key, value);
        self.store.set_timer(&key, value.map(|_| ttl_ms));
    }

    pub(super) fn stage_part(&mut self, upload: u128, part: u8, bytes: &[u8]) -> TreeOutcome {
        self.set_scratch(ScratchName::StagedPart(upload, part), Some(bytes), STAGED_PART_TTL_MS);
        TreeOutcome { revision: self.state.revision, has_succeeded: true, amount: 0 }
    }

    /// `None` if a part is missing.
    pub(super) fn take_staged(&mut self, upload: u128, parts: u8) -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(usize::from(parts) * PART_BYTES);
        for name in (0..parts).map(|part| ScratchName::StagedPart(upload, part)) {
            bytes.extend_from_slice(self.scratch(name)?);
            self.set_scratch(name, None, 0);
        }
        Some(bytes)
    }
}
