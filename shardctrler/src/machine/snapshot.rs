//! Chunked snapshots of the state.
//!
//! Defines the chunk format. The snapshot itself is the controller, encoded with [`proto::encode`].
//!
//! ```text
//! chunk   version u8 (1) · offset u32 · length of the snapshot u32, little-endian · bytes from the offset on
//! ```
//!
//! A chunk at offset 0 starts a new snapshot and discards any partial one.

use crate::controller::Controller;
use raftstore::{MachineCopyId, SnapshotChunk};
use std::collections::BTreeMap;

const VERSION: u8 = 1;

/// The size of a chunk's header.
const HEAD_BYTES: usize = 9;

/// The most snapshot bytes in one chunk, whatever the caller requests; well below raftstore's limit.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// The largest snapshot, so that a corrupt length cannot exhaust memory.
const SNAPSHOT_BYTES_MAX: usize = 64 << 20;

/// The copies in progress. The caller bounds their number.
#[derive(Debug, Default)]
pub(super) struct InProgressSnapshotCopies {
    /// How many were ever begun; ids are never used again.
    begun: u64,
    running: BTreeMap<MachineCopyId, Option<OutgoingControllerSnapshot>>,
}

/// An encoded state, and how much of it was sent.
#[derive(Debug)]
struct OutgoingControllerSnapshot {
    bytes: Vec<u8>,
    bytes_sent: usize,
}

impl InProgressSnapshotCopies {
    pub(super) fn begin_copy(&mut self) -> MachineCopyId {
        self.begun += 1;
        let id = MachineCopyId(self.begun);
        self.running.insert(id, None);
        id
    }

    pub(super) fn end_snapshot(&mut self, id: MachineCopyId) {
        self.running.remove(&id);
    }

    /// Discards all snapshots because the state has changed.
    pub(super) fn discard_all_snapshots(&mut self) {
        self.running.values_mut().for_each(|picture| *picture = None);
    }

    /// The next chunk of copy `id`, from the current state.
    pub(super) fn next_chunk(
        &mut self,
        id: MachineCopyId,
        controller: &Controller,
        bytes_max: usize,
    ) -> SnapshotChunk {
        let picture = self.running.get_mut(&id).expect("only a running copy takes a step");
        let picture = picture.get_or_insert_with(|| OutgoingControllerSnapshot {
            bytes: proto::encode(controller),
            bytes_sent: 0,
        });
        picture.next_chunk(bytes_max)
    }
}

impl OutgoingControllerSnapshot {
    fn next_chunk(&mut self, bytes_max: usize) -> SnapshotChunk {
        assert!(self.bytes.len() <= SNAPSHOT_BYTES_MAX, "the controller's bounds bound its picture");
        let left = &self.bytes[self.bytes_sent..];
        if left.is_empty() {
            return SnapshotChunk::default();
        }
        let length = left.len().min(bytes_max.saturating_sub(HEAD_BYTES).clamp(1, CHUNK_BYTES_MAX));
        let (offset, whole) = (self.bytes_sent as u32, self.bytes.len() as u32);
        let piece = [&[VERSION][..], &offset.to_le_bytes(), &whole.to_le_bytes(), &left[..length]].concat();
        self.bytes_sent += length;
        SnapshotChunk { bytes: piece, remaining: (self.bytes.len() - self.bytes_sent) as u64 }
    }
}

/// Reassembles a snapshot from its chunks.
#[derive(Debug, Default)]
pub(super) struct ControllerSnapshotAssembler {
    gathered: Vec<u8>,
    whole: usize,
    /// The first byte of the encoded state.
    state_version: Option<u8>,
}

impl ControllerSnapshotAssembler {
    /// Whether `piece`, or the state that it belongs to, has a version that this build does not read.
    pub(super) fn is_unknown_format(&self, piece: &[u8]) -> bool {
        piece.first_chunk::<HEAD_BYTES>().is_some_and(|head| head[0] != VERSION)
            || self.state_version.is_some_and(|version| version != proto::VERSION)
    }

    /// Adds a chunk; returns the snapshot once it is complete.
    pub(super) fn add_chunk(&mut self, piece: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let Some((&[version, ref head @ ..], bytes)) = piece.split_first_chunk::<HEAD_BYTES>() else {
            return Err(format!("piece has {} bytes", piece.len()));
        };
        if version != VERSION {
            return Err(format!("piece has format version {version}, this build reads {VERSION}"));
        }
        let &[a, b, c, d, e, f, g, h] = head;
        let offset = u32::from_le_bytes([a, b, c, d]) as usize;
        let whole = u32::from_le_bytes([e, f, g, h]) as usize;
        if offset == 0 {
            self.gathered.clear();
            self.whole = whole;
        }
        if offset != self.gathered.len() || whole != self.whole {
            return Err(format!(
                "piece at {offset} of {whole} follows {} of {}",
                self.gathered.len(),
                self.whole
            ));
        }
        let end = offset + bytes.len();
        if bytes.is_empty() || end > whole || whole > SNAPSHOT_BYTES_MAX {
            return Err(format!("piece with {} bytes at {offset} of {whole}", bytes.len()));
        }
        self.gathered.extend_from_slice(bytes);
        self.state_version = self.gathered.first().copied();
        Ok((end == whole).then(|| std::mem::take(&mut self.gathered)))
    }
}
