//! Reads a snapshot's chunks in order.

use super::SnapshotHandle;
use super::chunks::SnapshotChunkUnpacker;
use crate::disk::{DiskReadKind, OpenTableHandle};
use crate::error::StorageError;
use bytes::Bytes;

/// How much is read ahead in one trip to the disk's thread.
const READ_BYTES: usize = 1 << 20;

/// Reads chunks in order; memory is bounded by the read-ahead plus one chunk.
#[derive(Debug)]
pub(crate) struct SnapshotReader {
    snapshot: SnapshotHandle,
    /// Taken while in use: a cancelled call leaves the reader unusable.
    progress: Option<SnapshotReadCursor>,
}

#[derive(Debug)]
struct SnapshotReadCursor {
    unpacker: SnapshotChunkUnpacker,
    pieces: u64,
    bytes: u64,
    part: u32,
    table: Option<OpenTableHandle>,
    is_uncached: bool,
}

impl SnapshotHandle {
    /// Reads the chunks in order, from the first.
    pub(crate) fn open_reader(&self) -> SnapshotReader {
        self.new_reader(false)
    }

    /// The same from the files, even of a part that another reader has open.
    pub(crate) fn open_uncached_reader(&self) -> SnapshotReader {
        self.new_reader(true)
    }

    fn new_reader(&self, is_uncached: bool) -> SnapshotReader {
        let unpacker =
            SnapshotChunkUnpacker::new(self.tables().group, self.manifest().number, self.manifest().id);
        let progress =
            SnapshotReadCursor { unpacker, pieces: 0, bytes: 0, part: 0, table: None, is_uncached };
        SnapshotReader { snapshot: self.clone(), progress: Some(progress) }
    }
}

impl SnapshotReader {
    /// The next chunk; `None` after the last, once the snapshot is verified to be complete.
    ///
    /// # Errors
    /// [`StorageError::Snapshot`] if a chunk is damaged or missing, which the snapshot [remembers](SnapshotHandle::damage); or
    /// if the disk fails.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, StorageError> {
        if let Some(damage) = self.snapshot.damage() {
            return Err(damage);
        }
        let given_up = || StorageError::Refused("an earlier read of the snapshot was given up".into());
        let mut progress = self.progress.take().ok_or_else(given_up)?;
        let piece = loop {
            if let Some(piece) = progress.pop_chunk() {
                break Some(piece);
            }
            if progress.unpacker.next_value_number() == self.snapshot.manifest().values {
                self.check_all_chunks_read(&progress)?;
                break None;
            }
            let kind = if progress.is_uncached { DiskReadKind::Verification } else { DiskReadKind::Snapshot };
            let thread = self.snapshot.tables().reads.reserve(kind, 1).await;
            let snapshot = self.snapshot.clone();
            let work = async move {
                progress.read_next_values(&snapshot).map_err(|error| match error {
                    StorageError::Disk(error) if error.is_corruption() || error.is_device_error() => {
                        snapshot.report_damage(error.to_string())
                    }
                    error => error,
                })?;
                Ok::<_, StorageError>(progress)
            };
            progress = thread.read(work).await.map_err(StorageError::from).flatten()?;
        };
        self.progress = Some(progress);
        Ok(piece)
    }

    /// As [`next`](Self::next), with all further chunks that were read ahead; empty after the last.
    pub(crate) async fn next_batch(&mut self) -> Result<Vec<Bytes>, StorageError> {
        let first = self.next().await?;
        Ok(first.into_iter().chain(std::iter::from_fn(|| self.progress.as_mut()?.pop_chunk())).collect())
    }

    /// See [`SnapshotHandle::wait_for_withdrawal`].
    pub(crate) fn wait_for_withdrawal(&self) -> impl Future<Output = ()> + Send + use<> {
        self.snapshot.wait_for_withdrawal()
    }

    fn check_all_chunks_read(&self, progress: &SnapshotReadCursor) -> Result<(), StorageError> {
        let (pieces, bytes) = (self.snapshot.manifest().pieces, self.snapshot.bytes);
        if (progress.pieces, progress.bytes) == (pieces, bytes) && progress.unpacker.is_empty() {
            return Ok(());
        }
        let why =
            format!("it has {} bytes in {} pieces, not {bytes} in {pieces}", progress.bytes, progress.pieces);
        Err(self.snapshot.report_damage(why))
    }
}

impl SnapshotReadCursor {
    fn pop_chunk(&mut self) -> Option<Bytes> {
        self.unpacker.pop_chunk().inspect(|chunk| {
            self.pieces += 1;
            self.bytes += chunk.len() as u64;
        })
    }

    /// Reads at least one value.
    fn read_next_values(&mut self, snapshot: &SnapshotHandle) -> Result<(), StorageError> {
        let tables = snapshot.tables();
        loop {
            if self.part == snapshot.manifest().parts {
                return Err(
                    snapshot.report_damage(format!("value {} is missing", self.unpacker.next_value_number()))
                );
            }
            let table = match &self.table {
                Some(table) => table,
                None => self.table.insert(tables.open_part(self.part, self.is_uncached)?),
            };
            let values = table.scan(self.unpacker.next_value_number(), READ_BYTES)?;
            let ended = values.is_empty();
            for (number, value) in values {
                self.unpacker.feed_stored_value(number, value).map_err(|why| snapshot.report_damage(why))?;
            }
            let last = self.unpacker.next_value_number() == snapshot.manifest().values;
            if (ended || last)
                && let Some(table) = self.table.take()
            {
                table.close();
            }
            if !ended {
                return Ok(());
            }
            self.part += 1;
        }
    }
}
