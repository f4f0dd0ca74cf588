//! Backup entries, one per key and sequence: their order and encoding.
//!
//! Entries are ordered by shard, so backups of one cluster can be compared and merged as streams. Restore uses only the key
//! bytes, since another cluster may have other shards.

use bincode::{BorrowDecode, Decode, Encode};
use std::io::{Read, Write};

/// Maximum entry size: the largest key and value plus overhead.
const ENTRY_BYTES_MAX: u32 = 5 << 20;

/// Tolerance when comparing a key's expiry in two backups. Each uses its own machine's clock, and group time lags slightly
/// after an election.
const EXPIRY_TOLERANCE_MS: u64 = 5_000;

/// An entry's position in the sort order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct EntrySortKey {
    /// Which of the two the entry is.
    pub kind: KeyOrSequenceKind,
    /// The shard at the time of the backup.
    pub shard: u32,
    /// The space's number at the time of the backup, whose list of spaces has its name.
    pub space: u32,
    /// The key, or the prefix of a sequence.
    pub key: Vec<u8>,
}

/// Keys sort before sequences, which depend on the existing keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum KeyOrSequenceKind {
    /// A key.
    #[default]
    Key,
    /// A sequence.
    Sequence,
}

/// The content at a position; `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BackupEntryOrTombstone<T> {
    /// The position.
    pub place: EntrySortKey,
    /// The content.
    pub held: Option<T>,
}

/// The value of an entry in a finished backup.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum KeyOrSequenceValue {
    /// A key.
    Key {
        /// Its value.
        value: Vec<u8>,
        /// Its version.
        version: u64,
        /// Its expiry.
        stay: BackupKeyExpiry,
    },
    /// The last number that was taken.
    Sequence(u64),
}

/// When a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BackupKeyExpiry {
    /// Never.
    Forever,
    /// Expiry in milliseconds since 1970.
    Until(u64),
    /// Attached to a lease with this TTL in milliseconds.
    Lease(u64),
}

impl BackupKeyExpiry {
    /// The TTL with which a key returns from the backup of `taken_ms`: the time that it had left, or that of its lease.
    pub fn ttl_ms(self, taken_ms: u64) -> Option<u64> {
        match self {
            Self::Forever => None,
            Self::Until(until_ms) => Some(until_ms.saturating_sub(taken_ms)),
            Self::Lease(ttl_ms) => Some(ttl_ms),
        }
    }
}

impl KeyOrSequenceValue {
    /// Whether it equals another backup's entry. An expired key may have been recreated with the same value and version; the
    /// expiry distinguishes the two.
    pub fn is_unchanged(&self, other: &Self) -> bool {
        let alike = |one: &BackupKeyExpiry, other: &BackupKeyExpiry| match (one, other) {
            (BackupKeyExpiry::Until(one), BackupKeyExpiry::Until(other)) => {
                one.abs_diff(*other) <= EXPIRY_TOLERANCE_MS
            }
            _ => one == other,
        };
        match (self, other) {
            (
                Self::Key { value, version, stay },
                Self::Key { value: other_value, version: other_version, stay: other_stay },
            ) => version == other_version && alike(stay, other_stay) && value == other_value,
            _ => self == other,
        }
    }
}

/// A value that can be encoded to a file and decoded.
pub trait Encodable: Encode + for<'a> BorrowDecode<'a, ()> {}
impl<T: Encode + for<'a> BorrowDecode<'a, ()>> Encodable for T {}

impl<T: Encodable> BackupEntryOrTombstone<T> {
    /// Writes the entry with a length prefix and returns the bytes written.
    pub fn write_entry(&self, to: &mut impl Write) -> std::io::Result<u64> {
        let bytes = proto::encode(self);
        let length = u32::try_from(bytes.len()).map_err(|_| std::io::Error::other("an entry is too long"))?;
        to.write_all(&length.to_le_bytes())?;
        to.write_all(&bytes)?;
        Ok(4 + u64::from(length))
    }

    /// Reads the next entry; `None` at the end.
    ///
    /// # Errors
    /// If the bytes are not a valid entry.
    pub fn read_entry(from: &mut impl Read) -> Result<Option<Self>, String> {
        let cut_off = || "it is cut off".to_owned();
        let length = read_up_to(from, 4)?;
        if length.is_empty() {
            return Ok(None);
        }
        let length = u32::from_le_bytes(length.try_into().map_err(|_| cut_off())?);
        if length > ENTRY_BYTES_MAX {
            return Err(format!("an entry of {length} bytes, where {ENTRY_BYTES_MAX} is the most"));
        }
        let bytes = read_up_to(from, length)?;
        if bytes.len() < length as usize {
            return Err(cut_off());
        }
        proto::decode(&bytes).map(Some).map_err(|error| error.to_string())
    }
}

/// Reads up to `length` bytes, allocating little beyond the bytes that exist.
fn read_up_to(from: &mut impl Read, length: u32) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(length.min(2 << 10) as usize);
    from.take(length.into()).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    Ok(bytes)
}
