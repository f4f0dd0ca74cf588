//! Executes the requests of other nodes, and of this one.

use super::ChunkNode;
use crate::blob::{BlobId, CHUNK_BYTES, ChunkId};
use crate::format::{BLOCK_BYTES, ChunkHeader, HEADER_BYTES};
use crate::memory::attach;
use crate::message::{self, ChunkError, LIST_CHUNKS_MAX, Reply, Request};
use crate::placement::Placement;
use crate::store::{CHUNK_FILE_BYTES_MAX, is_corruption};
use bytes::Bytes;
use common::btree::CollectBTree;
use proto::NodeId;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

impl ChunkNode {
    /// The encoded reply to another node's request. Its memory stays counted until it is sent.
    pub(crate) async fn serve_peer(self: &Arc<Self>, request: Bytes) -> Result<Bytes, ChunkError> {
        let (request, payload) = message::decode(request)?;
        let memory = match request {
            Request::Read { start, end, .. } => {
                Some(self.memory.reserve_for_peer(end.saturating_sub(start) as usize + BLOCK_BYTES).await)
            }
            // It reads one chunk at a time, and sends none.
            Request::Confirm { .. } => Some(self.memory.reserve_for_peer(CHUNK_BYTES / 2).await),
            _ => None,
        };
        let (reply, payload) = self.execute(request, self.memory.count_received(payload)).await?;
        Ok(attach(message::encode(&Ok::<_, ChunkError>(reply), &payload).into(), memory))
    }

    pub(super) async fn execute(
        self: &Arc<Self>,
        request: Request,
        payload: Bytes,
    ) -> Result<(Reply, Bytes), ChunkError> {
        let reply = match request {
            Request::Write => {
                // A task of its own, so that the write cleans up after itself even if the caller gives up.
                let writing = common::task::spawn(self.clone().accept_chunk(payload));
                writing.await.map_err(|error| ChunkError::Failed(error.to_string()))??;
                Reply::Done
            }
            Request::Read { chunk, start, end } => {
                let (header, data) = self.read_local(chunk, start as usize..end as usize).await?;
                return Ok((Reply::Data { chunk_length: header.length, space: header.space }, data));
            }
            Request::List { slot, after } => {
                let chunks = self.store.list(slot).await?.into_iter();
                let is_listed = |chunk: &ChunkId| Some(*chunk) > after && !self.store.is_corrupt(*chunk);
                Reply::Chunks(chunks.filter(is_listed).take(LIST_CHUNKS_MAX).collect())
            }
            Request::Confirm { generation, chunks } => Reply::Chunks(self.confirm(generation, chunks).await?),
            Request::Hint(slots) => {
                self.placement().await?;
                self.schedule.lock().request(slots);
                self.store.open().await?;
                let was_full = self.peers.is_full(self.id);
                self.store.measure_free_bytes().await?;
                if was_full && self.store.free_bytes() >= CHUNK_FILE_BYTES_MAX {
                    // It finds the chunks that this node had no room for.
                    self.request_census();
                }
                Reply::Status(self.status())
            }
            Request::HintChunks(chunks) => {
                self.schedule.lock().request_chunks(chunks);
                Reply::Done
            }
            Request::Pinned(blobs) => Reply::Blobs(self.pinned.filter(blobs)),
            Request::Verify(id) => Reply::Verification(Box::pin(self.serve_verification(id)).await?),
            Request::Collect(blobs) => {
                let unreferenced =
                    self.records.find_unreferenced(blobs.iter().map(|blob| blob.id).collect()).await?;
                let blobs = blobs.into_iter().filter(|blob| unreferenced.contains(&blob.id));
                self.delete_unreferenced(blobs.flat_map(|blob| blob.chunks()).collect()).await?;
                Reply::Done
            }
            Request::Status => {
                // A node that has just restarted must not look like one that has no chunks.
                if self.cached_placement().is_none() && self.store.was_used().await? {
                    self.placement().await?;
                }
                // Nor like a full one.
                if self.cached_placement().is_some() {
                    self.store.open().await?;
                }
                Reply::Status(self.status())
            }
        };
        Ok((reply, Bytes::new()))
    }

    async fn accept_chunk(self: Arc<Self>, file: Bytes) -> Result<(), ChunkError> {
        let damaged = |why| ChunkError::Failed(format!("the chunk arrived damaged: {why}"));
        let header = ChunkHeader::decode(&file).map_err(damaged)?;
        header.verify(0, CHUNK_BYTES, &file[HEADER_BYTES..]).map_err(damaged)?;
        // Counted before the placement is read, so that a draining node either refuses the write or reports it.
        self.writes_in_progress.fetch_add(1, SeqCst);
        let written = async {
            if !self.placement().await?.is_member(self.id) {
                return Err(ChunkError::Failed("it is draining or counts as dead".into()));
            }
            self.store.write(header.chunk, file).await
        };
        let (written, slot) = (written.await, header.chunk.slot());
        // A copy that stands in for a full target stays until a census finds that the target has room.
        let is_in_place = |placement: Arc<Placement>| {
            let is_kept_for = |target: &NodeId| *target == self.id || self.peers.is_full(*target);
            placement.is_member(self.id) && placement.targets(slot).iter().any(is_kept_for)
        };
        if !self.cached_placement().is_some_and(is_in_place) {
            self.schedule.lock().request([slot]);
        }
        self.writes_in_progress.fetch_sub(1, SeqCst);
        written
    }

    /// Reads verified bytes of this node's copy, and schedules the repair of one that is corrupt or missing.
    pub(crate) async fn read_local(
        &self,
        chunk: ChunkId,
        range: Range<usize>,
    ) -> Result<(ChunkHeader, Bytes), ChunkError> {
        let error = match self.store.read(chunk, range.clone()).await {
            Ok(read) => return Ok(read),
            Err(error) => error,
        };
        if error.kind() == ErrorKind::NotFound {
            // Only repair reads whole chunks. If it caused hints, the targets of a lost chunk would ask each other for ever.
            if range.len() < CHUNK_BYTES
                && self
                    .cached_placement()
                    .is_some_and(|placement| placement.targets(chunk.slot()).contains(&self.id))
            {
                self.schedule.lock().request_chunks([chunk]);
            }
            return Err(ChunkError::Missing);
        }
        if !is_corruption(&error) {
            return Err(error.into());
        }
        if self.store.mark_corrupt(chunk) {
            tracing::warn!(node = %self.id, %chunk, "a chunk is corrupt and will be fetched again; check the disk: {error}");
            self.counters.lock().corrupt_chunks += 1;
            self.schedule.lock().request_chunks([chunk]);
        }
        Err(ChunkError::Corrupt)
    }

    /// Those of `chunks` that this node holds intact and durably, if it is a member under `generation`.
    async fn confirm(&self, generation: u64, chunks: Vec<ChunkId>) -> Result<Vec<ChunkId>, ChunkError> {
        let placement = self.check_generation(generation)?;
        let mut held = Vec::new();
        for chunk in chunks.into_iter().filter(|_| placement.is_member(self.id)) {
            if self.read_local(chunk, 0..CHUNK_BYTES).await.is_ok() {
                held.push(chunk);
            }
        }
        // A file can be read before its name is durable.
        for slot in held.iter().map(|chunk| chunk.slot()).collect_set() {
            self.store.sync_slot(slot).await?;
        }
        Ok(held)
    }

    /// Takes the chunks that have no record out of `chunks`, and deletes those that are `local`. A local chunk whose record was
    /// in a dropped space stays in both places, so that a drain does not lose it.
    pub(crate) async fn delete_garbage(
        &self,
        chunks: &mut BTreeSet<ChunkId>,
        local: &BTreeSet<ChunkId>,
    ) -> Result<(), ChunkError> {
        let unreferenced =
            self.records.find_unreferenced(chunks.iter().map(|chunk| chunk.blob).collect()).await?;
        let garbage = chunks.extract_if(.., |chunk| unreferenced.contains(&chunk.blob));
        let garbage = Vec::from_iter(garbage.filter(|chunk| local.contains(chunk)));
        let kept = self.delete_unreferenced(garbage.clone()).await?;
        chunks.extend(garbage.into_iter().filter(|chunk| kept.contains(&chunk.blob)));
        if let Some(blob) = kept.first() {
            self.warn_rarely(format!(
                "chunks such as those of blob {blob} are kept although they have no record, because they belong to another \
                 cluster or to a dropped space: restore a backup, or delete their files"
            ));
        }
        Ok(())
    }

    /// Deletes the copies of chunks whose blobs were found to have no record. Returns the blobs that it kept because their
    /// records were in a space that has since been dropped.
    async fn delete_unreferenced(&self, chunks: Vec<ChunkId>) -> Result<BTreeSet<BlobId>, ChunkError> {
        let mut kept = BTreeSet::new();
        if chunks.is_empty() {
            return Ok(kept);
        }
        // Read after the records, so that it is the id of the space that lacked them, or of a later one.
        let space = self.refresh_placement().await?.space;
        for chunk in chunks {
            match self.store.read(chunk, 0..0).await {
                Ok((header, _)) if header.space != space => kept.extend([chunk.blob]),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) if !is_corruption(&error) => return Err(error.into()),
                Ok(_) | Err(_) => {
                    let was_there = self.store.remove(chunk).await?;
                    self.counters.lock().collected_chunks += u64::from(was_there);
                }
            }
        }
        Ok(kept)
    }
}
