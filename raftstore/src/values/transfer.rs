//! Snapshots between replicas. On the wire a chunk has its values, as if no replica had files: the sender reads them in, and the
//! receiver moves them out to files of its own. Neither holds more than a few chunks.
//!
//! A value travels as a marker only once every member has confirmed its loss. Until then a snapshot must not arrive: it would discard
//! what its receiver has of the value, or let it replace a silent member that has the last copy.

use super::chunk::fill_or_mark;
use super::file::{ValueFile, ValueFiles};
use super::file_set::{FLUSH_BYTES, ValueFileSet, ValueReferences};
use super::read::{PinnedValue, ValueLoss, ValueReadError, read_pinned};
use crate::consensus::state_machine::SharedStateMachine;
use crate::locks::lock_mutex;
use crate::storage::snapshot::writer::SnapshotWriter;
use crate::storage::snapshot::{SnapshotHandle, SnapshotReader};
use crate::transport::{SnapshotChunkReader, SnapshotUnavailable};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftstore_machine::{PartialChunk, SnapshotChunkCodec, ValueLocation};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use tokio::time::Instant;

/// The size of a chunk with its values.
const CHUNK_BYTES: usize = 512 << 10;

/// Reads a snapshot that refers to files.
pub(crate) struct InliningSnapshotReader {
    snapshot: SnapshotHandle,
    /// The snapshot's files when the transfer began, which it keeps until it ends.
    files: ValueFiles,
    stored: SnapshotReader,
    chunk_codec: SnapshotChunkCodec,
    pending: VecDeque<PartialChunk>,
}

/// Stores the values of a snapshot that is being received.
pub(crate) struct IncomingValues {
    shared: Arc<SharedStateMachine>,
    files: ValueFileSet,
    references: ValueReferences,
}

impl InliningSnapshotReader {
    pub(crate) fn new(snapshot: SnapshotHandle, chunk_codec: SnapshotChunkCodec) -> Self {
        Self {
            stored: snapshot.open_reader(),
            files: snapshot.value_files(),
            snapshot,
            chunk_codec,
            pending: VecDeque::new(),
        }
    }

    async fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let files = &self.files;
        if files.len() < self.snapshot.manifest().value_files.len() {
            return Err(unavailable(
                &"its deleted values were removed from the full disk, and the next snapshot is not made yet",
            ));
        }
        let chunk = loop {
            if let Some(chunk) = self.pending.pop_front() {
                break chunk;
            }
            // Repair replaces this snapshot. Until then, each attempt would send all of it up to the damage.
            if let Some(file) = files.values().find(|file| file.is_damaged() && !is_sent_with_markers(file)) {
                return Err(unavailable(&format_args!("{} is being repaired", file.name)));
            }
            let Some(stored) = self.stored.next().await? else { return Ok(None) };
            self.pending = (self.chunk_codec.split)(&stored, CHUNK_BYTES).map_err(io::Error::other)?.into();
        };
        let mut values = Vec::new();
        for (_, value) in &chunk.gaps {
            let pinned = PinnedValue::new(value.clone(), files);
            values.push(
                pinned.ok_or_else(|| io::Error::other("a snapshot refers to a file that it does not own"))?,
            );
        }
        let mut reads = read_pinned(&values).await;
        for (pinned, read) in values.iter().zip(&mut reads) {
            if read.is_ok() && pinned.may_be_foreign() {
                let why = "its file may be another replica's".into();
                *read = Err(ValueReadError { why, loss: ValueLoss::Certain });
            }
            // The read may just have found more damage.
            if let Err(error) = read
                && !pinned.records().any(|(file, _)| is_sent_with_markers(file))
            {
                return Err(unavailable(error));
            }
        }
        let filled = fill_or_mark(&chunk, reads, ValueReadError::is_lost, self.chunk_codec);
        Ok(Some(filled.map_err(|error| unavailable(&error))?.into()))
    }
}

/// The snapshot may refer to further values in such a file. The sender has repaired or overwritten those. The receiver keeps
/// its own copy, or else repairs them too.
fn is_sent_with_markers(file: &ValueFile) -> bool {
    file.has_only_lost_values() && file.directory.allows_loss_markers()
}

fn unavailable(why: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(SnapshotUnavailable(why.to_string()))
}

impl SnapshotChunkReader for InliningSnapshotReader {
    fn next(&mut self) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        Box::pin(self.next_chunk())
    }

    fn wait_for_withdrawal(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.snapshot.wait_for_withdrawal())
    }
}

impl IncomingValues {
    /// `None` if the replica keeps its values in memory.
    pub(crate) fn new(shared: &Arc<SharedStateMachine>) -> Option<Self> {
        shared.uses_value_files().then(|| Self {
            shared: shared.clone(),
            files: shared.values.lock_files().with_files(Default::default()),
            references: ValueReferences::default(),
        })
    }

    /// Adds a chunk to `writer`. A value that the replica has in an intact file is not written again, so catching up needs space
    /// only for what has changed.
    pub(crate) async fn append_chunk(&mut self, chunk: &[u8], writer: &mut SnapshotWriter) -> io::Result<()> {
        let Self { shared, files, references } = self;
        let stored = shared.read_values(|machine| {
            let mut own = shared.values.lock_files();
            machine.move_values_to_files(chunk, &mut |value, present: Option<ValueLocation>| match present
                .filter(|location| value.is_empty() || !own.file_of(*location).is_damaged())
            {
                Some(location) => references.add(location, &mut own),
                None => references.add(files.append(value), files),
            })
        });
        let stored = stored.expect("only a tiered machine uses value files").map_err(io::Error::other)?;
        if files.unflushed_bytes() >= FLUSH_BYTES {
            writer.flush_value_files(files.unflushed_files()).await.inspect_err(|error| {
                if error.is_full() {
                    *lock_mutex(&shared.values.overflow) = Some((files.bytes(), Instant::now()));
                    tracing::warn!("the leader's snapshot does not fit on the disk beside this replica's values; make room, or replace the data directory");
                }
            })?;
        }
        Ok(writer.append_chunk(stored).await?)
    }

    pub(crate) fn finish(self) -> ValueReferences {
        self.references
    }
}
