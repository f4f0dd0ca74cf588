//! The keys of a store. They are a stored format, and their tag puts them all in one shard.
//!
//! | Key | Value |
//! |---|---|
//! | `{NAME}/journal/WRITER/NUMBER` | an entry |
//! | `{NAME}/segment/BLOB` | a segment's manifest |
//! | `{NAME}/state/head/WRITER` | the number of the writer's last entry; the key's version counts its commits |
//! | `{NAME}/state/sealed` | how far each writer's entries are sealed |
//! | `{NAME}/state/generation` | a random number that changes with the set of segments |
//! | `{NAME}/state/pause/START` | the Unix times of a backup and its restore: the time between them ages no data |
//! | `{NAME}/state/overflow` | when the journal last lacked room, and the list of the overflow entries |
//! | `{NAME}/overflow/TIME` | an entry that the journal had no room for |
//! | `{NAME}/clock` | the time of day that retention trusts |
//! | `{NAME}/origin/ID` | empty: the store has all data of the store that chose this random id, up to some time |
//! | `{NAME}/restore-steps/BACKUP` | how many steps of a backup's restore are finished |
//! | `{NAME}/restored/BACKUP` | empty: an earlier release counts those steps in this key's version |

use bincode::{Decode, Encode};
use chunks::BlobId;

/// The space of all stores.
pub const SPACE: &str = "flotilla-telemetry";

/// Random. A process takes a new one whenever it does not know whether its last entry was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct WriterId(pub(crate) u64);

/// Builds the keys of one store.
#[derive(Clone, Debug)]
pub(crate) struct StoreKeys {
    /// `{NAME}/`.
    pub(crate) root: String,
}

impl StoreKeys {
    pub(crate) fn new(name: &str) -> Self {
        Self { root: format!("{{{name}}}/") }
    }

    pub(crate) fn entries(&self, writer: WriterId) -> String {
        format!("{}journal/{:016x}/", self.root, writer.0)
    }

    pub(crate) fn entry(&self, writer: WriterId, number: u64) -> String {
        format!("{}{number:016x}", self.entries(writer))
    }

    pub(crate) fn segments(&self) -> String {
        format!("{}segment/", self.root)
    }

    pub(crate) fn segment(&self, blob: BlobId) -> String {
        format!("{}{blob}", self.segments())
    }

    pub(crate) fn state(&self) -> String {
        format!("{}state/", self.root)
    }

    pub(crate) fn head(&self, writer: WriterId) -> String {
        format!("{}state/head/{:016x}", self.root, writer.0)
    }

    /// The writer, if `key` is a head.
    pub(crate) fn parse_head(&self, key: &[u8]) -> Option<WriterId> {
        let id = str::from_utf8(key).ok()?.strip_prefix(&self.root)?.strip_prefix("state/head/")?;
        u64::from_str_radix(id, 16).ok().map(WriterId)
    }

    pub(crate) fn sealed(&self) -> String {
        format!("{}state/sealed", self.root)
    }

    pub(crate) fn generation(&self) -> String {
        format!("{}state/generation", self.root)
    }

    pub(crate) fn pauses(&self) -> String {
        format!("{}state/pause/", self.root)
    }

    pub(crate) fn overflow_index(&self) -> String {
        format!("{}state/overflow", self.root)
    }

    pub(crate) fn overflow_entries(&self) -> String {
        format!("{}overflow/", self.root)
    }

    pub(crate) fn overflow_entry(&self, time_ms: u64) -> String {
        format!("{}{time_ms:016x}", self.overflow_entries())
    }

    pub(crate) fn parse_overflow_entry(&self, key: &[u8]) -> Option<u64> {
        u64::from_str_radix(str::from_utf8(key).ok()?.strip_prefix(&self.overflow_entries())?, 16).ok()
    }

    pub(crate) fn clock(&self) -> String {
        format!("{}clock", self.root)
    }

    pub(crate) fn origins(&self) -> String {
        format!("{}origin/", self.root)
    }

    pub(crate) fn restore_steps(&self, backup: u64) -> String {
        format!("{}restore-steps/{backup:016x}", self.root)
    }

    pub(crate) fn restored(&self, backup: u64) -> String {
        format!("{}restored/{backup:016x}", self.root)
    }
}
