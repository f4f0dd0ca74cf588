//! A copy of a machine's state, which travels in chunks.

/// The largest chunk of a copy, in bytes: a 4 MiB value plus its framing.
pub const PIECE_BYTES_MAX: usize = (4 << 20) + (64 << 10);

/// A copy is finished under one hold of the lock once no more than this many bytes are left: a machine counts exactly
/// what remains, at least when it is this little.
pub const COPY_LAST_BYTES: u64 = 256 << 10;

/// One chunk of a copy; see [`Machine::copy_next`](crate::Machine::copy_next).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// Bytes for [`Machine::load`](crate::Machine::load), empty where there was nothing left to copy.
    pub bytes: Vec<u8>,
    /// About how many bytes remain to be copied; 0 means that all chunks so far, loaded in order, are exactly the machine's
    /// current state.
    pub remaining: u64,
}

/// Identifies a copy in progress; a machine may have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MachineCopyId(pub u64);

/// Why a copy cannot be loaded. A snapshot then counts as damaged, unless its [format is unknown](crate::Machine::is_unknown_format).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("copied state is malformed: {0}")]
pub struct LoadError(pub String);
