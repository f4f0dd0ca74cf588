//! A machine that keeps what it is given.

use crate::{ApplyContext, LoadError, Machine, MachineCopyId, SnapshotChunk};
use bytes::Bytes;

/// The bytes of all commands, one after the other.
#[derive(Debug, Default)]
pub struct Log(pub Vec<u8>);

impl Machine for Log {
    fn apply(&mut self, _at: ApplyContext, command: &[u8]) -> Bytes {
        self.0.extend_from_slice(command);
        Bytes::new()
    }

    fn time_ms(&self) -> u64 {
        0
    }

    fn copy_bytes(&self) -> u64 {
        self.0.len() as u64
    }

    fn copy_begin(&mut self) -> MachineCopyId {
        MachineCopyId(0)
    }

    fn copy_next(&mut self, _copy: MachineCopyId, _bytes_max: usize) -> SnapshotChunk {
        SnapshotChunk { bytes: self.0.clone(), remaining: 0 }
    }

    fn copy_end(&mut self, _copy: MachineCopyId) {}

    fn load(&mut self, piece: &[u8]) -> Result<(), LoadError> {
        self.0 = piece.to_vec();
        Ok(())
    }
}
