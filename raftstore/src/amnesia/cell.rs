//! Small named metadata records on a node's disk, each written atomically.
//!
//! ```text
//! version u8 · CRC-32 of what follows u32 · content
//! ```
//!
//! Owns the framing; the cell's owner interprets the content. Must never return content that is damaged or of another
//! version.

use crate::codec::{DecodeError, take_u8, take_u32};
use crate::disk::{Disk, run_blocking_io};
use crate::error::FatalNodeError;
use bytes::{BufMut, Bytes, BytesMut};
use std::sync::Arc;

/// The name of a cell, and the version of its content.
pub(crate) struct MetadataCellDescriptor {
    pub(crate) name: &'static str,
    pub(crate) version: u8,
}

impl MetadataCellDescriptor {
    /// Reads the cell from disk, if it exists, and decodes it.
    ///
    /// # Errors
    /// [`FatalNodeError::Storage`] if the disk fails or the cell is damaged.
    pub(crate) async fn load_cell<T>(
        &self,
        disk: &Arc<dyn Disk>,
        decode: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, FatalNodeError> {
        let name = self.name;
        let reading = disk.clone();
        let cell = run_blocking_io(disk, async move { reading.read_cell(name) }).await??;
        let damaged = |error| FatalNodeError::Storage(format!("cell {name} is damaged: {error}"));
        cell.map(decode).transpose().map_err(damaged)
    }

    /// Writes a sealed `cell` to disk.
    ///
    /// # Errors
    /// [`FatalNodeError::Storage`] if the disk fails.
    pub(crate) async fn save_cell(&self, disk: &Arc<dyn Disk>, cell: Bytes) -> Result<(), FatalNodeError> {
        let (name, writing) = (self.name, disk.clone());
        Ok(run_blocking_io(disk, async move { writing.write_cell(name, &cell) }).await??)
    }

    pub(crate) fn add_version_and_checksum(&self, content: &[u8]) -> Bytes {
        let mut cell = BytesMut::with_capacity(1 + 4 + content.len());
        cell.put_u8(self.version);
        cell.put_u32_le(crc32fast::hash(content));
        cell.put_slice(content);
        cell.freeze()
    }

    /// The content of a cell.
    ///
    /// # Errors
    /// [`DecodeError`] if it is damaged or of another version.
    pub(crate) fn verify_and_unwrap(&self, mut cell: Bytes) -> Result<Bytes, DecodeError> {
        let what = self.name;
        if take_u8(&mut cell, what)? != self.version {
            return Err(DecodeError { what, why: "unknown version" });
        }
        if take_u32(&mut cell, what)? != crc32fast::hash(&cell) {
            return Err(DecodeError { what, why: "checksum does not match" });
        }
        Ok(cell)
    }
}
