//! Writes a snapshot from its chunks.

use super::chunks::SnapshotChunkPacker;
use super::{SnapshotHandle, SnapshotStore};
use crate::capacity::reserve::loan::SnapshotSpaceGuard;
use crate::disk::{OpenTableHandle, run_blocking_io};
use crate::error::StorageError;
use crate::mutation::{Mutation, is_on};
use crate::runtime::random;
use crate::storage::manifest::SnapshotManifest;
use crate::storage::snapshot_tables::SnapshotTables;
use crate::types::SnapshotMeta;
use crate::values::file::ValueFile;
use crate::values::file_set::ValueReferences;
use proto::FormatLevel;
use raftstore_machine::PIECE_BYTES_MAX;
use rand::Rng;
use std::sync::Arc;

/// Chunks are buffered up to this size: 1 MiB for each trip to the disk's thread.
const BUFFER_BYTES: usize = 1 << 20;

/// A snapshot being written. Memory is bounded by the buffer plus one chunk.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    store: SnapshotStore,
    tables: Arc<SnapshotTables>,
    packer: SnapshotChunkPacker,
    /// The part that takes the next value, and its size. Taken during a write: a cancelled call leaves the snapshot
    /// unusable.
    part: Option<OpenSnapshotPart>,
    reservation: Arc<SnapshotSpaceGuard>,
    references: ValueReferences,
    /// Shared by the storage and all its writers, which it counts.
    writers: Arc<()>,
}

#[derive(Debug, Default)]
struct OpenSnapshotPart {
    table: Option<OpenTableHandle>,
    bytes: usize,
}

impl SnapshotStore {
    /// Starts a new snapshot of about `data_bytes`. If dropped unfinished, it leaves nothing behind.
    ///
    /// # Errors
    /// If the storage has stopped or the group was erased; [`StorageError::NoRoom`] if the disk lacks the space.
    pub(crate) async fn create_writer(&self, data_bytes: u64) -> Result<SnapshotWriter, StorageError> {
        self.check_writable()?;
        let reserve = Arc::clone(self.disk_reserve());
        let loan =
            run_blocking_io(
                &self.handle.shared.disk,
                async move { reserve.reserve_for_snapshot(data_bytes) },
            )
            .await??;
        Ok(SnapshotWriter::new(self.clone(), loan))
    }
}

impl SnapshotWriter {
    fn new(store: SnapshotStore, loan: SnapshotSpaceGuard) -> Self {
        let (shared, group) = (&store.handle.shared, store.group.id);
        let number = shared.allocate_snapshot_number();
        let tables = SnapshotTables::new(
            Arc::clone(&shared.disk),
            Arc::clone(shared.values.disk_reads()),
            Arc::clone(&shared.bin),
            group,
            number,
            0,
        );
        tables.set_remove_on_drop(true);
        let has_id = shared.values.format_level() >= FormatLevel::FILE_IDS;
        let packer =
            SnapshotChunkPacker::new(group, number, if has_id { random().next_u32().max(1) } else { 0 });
        Self {
            writers: Arc::clone(&shared.snapshot_writers),
            store,
            tables: Arc::new(tables),
            packer,
            part: Some(OpenSnapshotPart::default()),
            reservation: Arc::new(loan),
            references: ValueReferences::default(),
        }
    }

    /// Adds a chunk of up to [`PIECE_BYTES_MAX`].
    ///
    /// # Errors
    /// If the chunk is too large, the disk fails or is full, the storage has stopped or the group was erased. The writer is
    /// then unusable.
    pub(crate) async fn append_chunk(&mut self, piece: impl AsRef<[u8]> + Send) -> Result<(), StorageError> {
        let piece = piece.as_ref();
        if piece.len() > PIECE_BYTES_MAX {
            return Err(StorageError::Refused(format!(
                "snapshot piece exceeds the limit of {PIECE_BYTES_MAX} bytes: {}",
                piece.len()
            )));
        }
        self.packer.push_chunk(piece);
        if self.packer.buffered_bytes() < BUFFER_BYTES { Ok(()) } else { self.flush_values(false).await }
    }

    /// Makes value files durable, in the space that is reserved for this snapshot.
    ///
    /// # Errors
    /// As [`append_chunk`](Self::append_chunk).
    pub(crate) async fn flush_value_files(&self, files: Vec<Arc<ValueFile>>) -> Result<(), StorageError> {
        self.store.check_writable()?;
        self.store.handle.shared.values.flush(files, Some(self.reservation.clone())).await
    }

    /// Names the value files that the chunks refer to.
    pub(crate) fn set_references(&mut self, references: ValueReferences) {
        self.references = references;
    }

    /// Makes the snapshot and its value files durable, beside the current one. Until [`SnapshotStore::make_current`] makes it current,
    /// dropping its last handle removes it.
    ///
    /// [`SnapshotStore::make_current`]: super::SnapshotStore::install
    ///
    /// # Errors
    /// If the disk fails, the storage has stopped or the group was erased.
    pub(crate) async fn finish_without_installing(
        mut self,
        meta: SnapshotMeta,
    ) -> Result<SnapshotHandle, StorageError> {
        let ValueReferences { files, bytes: value_file_bytes } = std::mem::take(&mut self.references);
        if !is_on(Mutation::SkipValueFileSync) {
            self.flush_value_files(files.values().cloned().collect()).await?;
        }
        self.flush_values(true).await?;
        let manifest = SnapshotManifest {
            number: self.tables.number,
            id: self.packer.snapshot_id(),
            meta,
            parts: self.tables.part_count(),
            values: self.packer.value_count(),
            pieces: self.packer.pieces,
            bytes: self.packer.bytes,
            value_files: files.iter().map(|(number, file)| (*number, file.id)).collect(),
            value_file_bytes,
        };
        Ok(SnapshotHandle::new(manifest, self.tables, files))
    }

    /// An open part stays in memory. Waiting for other groups' snapshots instead would hold up this group's writers.
    fn part_bytes_max(&self) -> usize {
        let shared = &self.store.handle.shared;
        let (configured, writers) = (shared.config.snapshot_part_bytes, Arc::strong_count(&self.writers) - 1);
        let bytes = shared.reserve.write_admission().memory_budget().snapshot_part_bytes(configured, writers);
        bytes.max(BUFFER_BYTES).min(configured)
    }

    /// Writes the buffered values; at the `end`, all of them, and syncs.
    async fn flush_values(&mut self, end: bool) -> Result<(), StorageError> {
        self.store.check_writable()?;
        let shared = &self.store.handle.shared;
        let broken = || StorageError::Refused("an earlier piece of the snapshot was not written".into());
        let mut part = self.part.take().ok_or_else(broken)?;
        let values = self.packer.take_full_values(end);
        // The work owns the tables, so that they outlive it even if this call is cancelled.
        let (tables, part_bytes_max) = (Arc::clone(&self.tables), self.part_bytes_max());
        let loan = Arc::clone(&self.reservation);
        let work = async move {
            loan.ensure_space(values.iter().map(|(_, value)| value.len() as u64).sum())?;
            for (number, value) in values {
                if part.bytes > 0 && part.bytes + value.len() > part_bytes_max {
                    part.sync_and_close_part().await?;
                }
                part.put_numbered_value(&tables, number, &value)?;
            }
            if end {
                part.sync_and_close_part().await?;
            } else if let Some(table) = &part.table {
                // Synced as it grows: at the end of a part, tens of megabytes at once would hold up the log's
                // syncs.
                table.sync().await?;
            }
            drop(tables);
            Ok::<_, StorageError>(part)
        };
        let written = run_blocking_io(&shared.disk, work).await.map_err(StorageError::from).flatten();
        // A disk that fails here will fail for the log too, so stop now, with the reason. A full disk affects only this
        // snapshot, whose tables hold nothing else.
        let fail = |error: &StorageError| {
            if !error.is_full() {
                shared.stop_with_error(error.clone());
            }
        };
        self.part = Some(written.inspect_err(fail)?);
        Ok(())
    }
}

impl OpenSnapshotPart {
    fn put_numbered_value(
        &mut self,
        tables: &SnapshotTables,
        number: u64,
        value: &[u8],
    ) -> Result<(), StorageError> {
        let table = match &self.table {
            Some(table) => table,
            None => self.table.insert(tables.create_part_table()?),
        };
        self.bytes += value.len();
        Ok(table.put(number, value)?)
    }

    /// Syncs the part; the next value begins another.
    async fn sync_and_close_part(&mut self) -> Result<(), StorageError> {
        if let Some(table) = self.table.take() {
            table.sync().await?;
            table.close();
        }
        self.bytes = 0;
        Ok(())
    }
}
