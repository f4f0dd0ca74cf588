//! Gives the keys that a restore writes versions that they never had, so that no condition on an earlier version holds.
//!
//! Nobody knows which versions a lost cluster had issued, or a key before its deletion. But no key is written as fast as the
//! [revision floor](super::revision_floor) rises with the clock, so that number serves for versions too.
//!
//! A part of a transaction carries its floor as a guard on a key of [`SpaceId::SYSTEM`] that no shard stores. The guard always holds,
//! and its lock is shared, so the batches of a restore do not conflict. Only clusters at [`proto::FormatLevel::VERSION_FLOORS`] log
//! one: an earlier build would ignore it.

use super::audit::update_audit_record;
use super::copy::CopyTracker;
use super::outcome::WriteOutcome;
use super::revision_floor::{REVISION_FLOOR_MAX, revision_floor};
use super::shard::Shard;
use proto::{KeyPrecondition, Revision, ShardId, SpaceId, Version};

/// The first byte of the guard's key; no kind of [record](super::records) has it.
const VERSION_FLOOR: u8 = b'v';

/// The version of a key that is restored at the Unix time `now_ms`.
pub fn restored_version(now_ms: u64) -> Version {
    Version(revision_floor(Revision(0), now_ms, now_ms).0)
}

/// The lowest version that a transaction's puts give to the keys of a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionFloor {
    /// The space.
    pub space: SpaceId,
    /// The version.
    pub version: Version,
}

impl VersionFloor {
    /// The key of the guard that carries this floor.
    pub fn guard_key(self) -> Vec<u8> {
        let mut key = vec![VERSION_FLOOR];
        proto::encode_into(&(self.space, self.version), &mut key);
        key
    }

    /// `None` for any other guard. One on a caller's key costs one comparison.
    #[inline]
    pub(super) fn from_guard(guard: &KeyPrecondition<'_>) -> Option<Self> {
        if guard.space != SpaceId::SYSTEM {
            return None;
        }
        let (space, version) = proto::decode(guard.key.strip_prefix(&[VERSION_FLOOR])?).ok()?;
        Some(Self { space, version })
    }

    /// Raises the version of `key`, which this command has just written with `outcome`, and so has marked in the running copies.
    pub(super) fn raise_written_key(
        self,
        id: ShardId,
        shard: &mut Shard,
        key: &[u8],
        outcome: WriteOutcome,
        copies: &mut CopyTracker,
    ) {
        let floor = self.version.min(Version(REVISION_FLOOR_MAX));
        if let WriteOutcome::Written { version, revision, length } = outcome
            && version < floor
        {
            shard.change_key(self.space, key, |keys| keys.set_version(key, floor));
            let raised = WriteOutcome::Written { version: floor, revision, length };
            update_audit_record(id, shard, (self.space, key), raised, copies);
        }
    }
}
