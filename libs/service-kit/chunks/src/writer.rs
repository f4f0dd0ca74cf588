//! Writes a blob: cuts a stream into chunks and keeps a few of them in flight.
//!
//! The caller counts one buffer in the memory budget. Without spare memory for more, the writer sends one chunk at a time.

use crate::blob::{Blob, BlobId, CHUNK_BYTES, ChunkId};
use crate::collector::collect_blobs;
use crate::message::WriteBuffer;
use crate::node::ChunkNode;
use crate::placement::Placement;
use crate::records::{Records, without_effect};
use crate::replication::{refuse_for_room, replicate};
use bytes::Bytes;
use client::Transaction;
use futures_util::future::{BoxFuture, join_all};
use proto::{Code, Error};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The chunks of one blob that are in flight at once; one more is being filled.
const WINDOW_CHUNKS: u32 = 3;

/// A blob that is being written. Dropping it deletes what was written.
pub struct BlobWriter {
    node: Arc<ChunkNode>,
    /// Its length counts the bytes that were sent.
    blob: Blob,
    expected_bytes: Option<u64>,
    buffer: Option<WriteBuffer>,
    /// A permit for each chunk with a copy in flight. Closed once the pending record is gone.
    window: Arc<Semaphore>,
    /// The outcomes of the chunks that are not known to be durable, oldest first.
    outcomes: VecDeque<oneshot::Receiver<Result<(), Error>>>,
    /// The replication of a chunk that got no memory of its own. It must end before the next buffer is allocated.
    unreserved_write: Option<JoinHandle<()>>,
    /// Set during a call, and after one that failed or was dropped: the blob may then have a gap.
    is_poisoned: bool,
    guard: PendingGuard,
}

/// A blob that is durable but not committed. Dropping it aborts it, which is harmless if its commit has happened or is in flight.
#[derive(Debug)]
pub struct StagedBlob {
    blob: Blob,
    guard: PendingGuard,
}

/// Keeps a pending record alive until it is dropped, and then aborts the blob unless it was committed.
#[derive(Debug)]
struct PendingGuard {
    length: u64,
    is_committed: bool,
    /// Receives the length of a blob to abort.
    abort: Option<oneshot::Sender<u64>>,
}

impl BlobWriter {
    pub(crate) fn create(
        node: Arc<ChunkNode>,
        owner_key: &[u8],
        expected_bytes: Option<u64>,
        is_rewrite: bool,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let placement = node.placement().await?;
            check_room(&node, &placement, expected_bytes.unwrap_or(1)).await?;
            let id =
                BlobId::new(node.records.shard_tag(owner_key).await.map_err(without_effect)?, node.random());
            // Before the first chunk: nodes delete chunks that have no record.
            node.records.begin(id, node.config.pending_ttl(), is_rewrite).await.map_err(without_effect)?;
            let (window, (abort, aborted)) =
                (Arc::new(Semaphore::new(WINDOW_CHUNKS as usize)), oneshot::channel());
            common::task::spawn(supervise_pending(node.clone(), id, window.clone(), aborted));
            let guard = PendingGuard { length: 0, is_committed: false, abort: Some(abort) };
            let blob = Blob { id, length: 0 };
            Ok(Self {
                node,
                blob,
                expected_bytes,
                buffer: None,
                window,
                outcomes: VecDeque::new(),
                unreserved_write: None,
                is_poisoned: false,
                guard,
            })
        })
    }

    /// Appends `data`. Waits while earlier chunks are in flight.
    ///
    /// # Errors
    /// [`Code::InsufficientStorage`] or [`Code::Unavailable`] if a chunk got too few copies. The writer is then useless, as it is
    /// after this future was dropped.
    pub async fn write(&mut self, data: Bytes) -> Result<(), Error> {
        self.poison()?;
        let mut rest = &data[..];
        while !rest.is_empty() {
            if let Some(write) = self.unreserved_write.take() {
                write.await.map_err(|_| Error::new(Code::Unavailable, "the node is stopping"))?;
            }
            let expected =
                self.expected_bytes.map_or(u64::MAX, |expected| expected.saturating_sub(self.blob.length));
            let capacity = expected.min(CHUNK_BYTES as u64) as usize;
            let buffer = self.buffer.get_or_insert_with(|| WriteBuffer::with_capacity(capacity));
            let fitting;
            (fitting, rest) = rest.split_at(rest.len().min(CHUNK_BYTES - buffer.data_bytes()));
            buffer.extend(fitting);
            if buffer.data_bytes() == CHUNK_BYTES {
                self.send_buffer().await?;
            }
        }
        self.is_poisoned = false;
        Ok(())
    }

    /// Waits until every chunk is durable.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    pub async fn finish(mut self) -> Result<StagedBlob, Error> {
        self.poison()?;
        self.send_buffer().await?;
        self.wait_for_outcomes(0).await?;
        Ok(StagedBlob { blob: self.blob, guard: self.guard })
    }

    fn poison(&mut self) -> Result<(), Error> {
        match std::mem::replace(&mut self.is_poisoned, true) {
            true => Err(Error::new(Code::Internal, "an earlier write to this blob failed or was cancelled")),
            false => Ok(()),
        }
    }

    fn send_buffer(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some(buffer) = self.buffer.take() else { return Ok(()) };
            self.wait_for_outcomes(WINDOW_CHUNKS as usize - 1).await?;
            let (node, bytes) = (self.node.clone(), buffer.data_bytes());
            let expired =
                |_| Error::new(Code::Unavailable, "the upload expired while its node was paused or cut off");
            let in_window = self.window.clone().acquire_owned().await.map_err(expired)?;
            let in_node_window = node
                .upload_window
                .clone()
                .acquire_many_owned(bytes as u32)
                .await
                .expect("the semaphore is never closed");
            let placement = node.placement().await?;
            let chunk = ChunkId { blob: self.blob.id, number: self.blob.chunk_count() };
            self.blob.length += bytes as u64;
            self.guard.length = self.blob.length;
            let (durable, outcome) = oneshot::channel();
            self.outcomes.push_back(outcome);
            let memory = node.memory.reserve_spare_for_write(bytes);
            let is_unreserved = memory.units() < bytes;
            let write = common::task::spawn(async move {
                replicate(&node, &placement, (chunk, buffer.seal(chunk, placement.space)), durable).await;
                drop((in_window, in_node_window, memory));
            });
            self.unreserved_write = is_unreserved.then_some(write);
            Ok(())
        })
    }

    /// Waits until at most `remaining` chunks are not known to be durable.
    async fn wait_for_outcomes(&mut self, remaining: usize) -> Result<(), Error> {
        while self.outcomes.len() > remaining
            && let Some(outcome) = self.outcomes.pop_front()
        {
            outcome.await.map_err(|_| Error::new(Code::Unavailable, "the node is stopping"))??;
        }
        Ok(())
    }
}

impl fmt::Debug for BlobWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlobWriter").field("blob", &self.blob).finish_non_exhaustive()
    }
}

impl StagedBlob {
    /// What its owner stores in order to read it.
    pub fn blob(&self) -> Blob {
        self.blob
    }

    /// Adds the commit to `transaction`: two writes, and the condition that the blob has not been aborted or committed. Later
    /// calls on the transaction refer to the space [`SPACE`](crate::SPACE).
    pub fn commit_in(&self, transaction: Transaction) -> Transaction {
        Records::commit_in(transaction, self.blob)
    }

    /// Notes that the transaction held, which saves the attempt to abort.
    pub fn committed(mut self) {
        self.guard.is_committed = true;
    }
}

impl Drop for PendingGuard {
    fn drop(&mut self) {
        if let Some(abort) = self.abort.take().filter(|_| !self.is_committed)
            && abort.send(self.length).is_err()
        {
            tracing::debug!("a blob is left to expire, because the node is stopping");
        }
    }
}

/// Renews a pending record until the blob's guard is dropped. If this node dies, the record expires.
async fn supervise_pending(
    node: Arc<ChunkNode>,
    id: BlobId,
    window: Arc<Semaphore>,
    mut aborted: oneshot::Receiver<u64>,
) {
    let ttl = node.config.pending_ttl();
    let length = loop {
        match timeout(ttl / 4, &mut aborted).await {
            Ok(Ok(length)) => break length,
            Ok(Err(_)) => return,
            Err(_) => {
                // If the record expires, the commit fails.
                match node.records.renew(id, ttl).await {
                    Ok(true) => {}
                    // The writer need not send the rest.
                    Ok(false) => window.close(),
                    Err(error) => {
                        tracing::debug!(node = %node.id, blob = %id, %error, "a pending blob was not renewed")
                    }
                }
            }
        }
    };
    // Copies that are still in flight would arrive after the deletion.
    drop(window.acquire_many(WINDOW_CHUNKS).await);
    // Until the record has certainly expired. A failed attempt may have deleted it, and then no other node would collect.
    let began = tokio::time::Instant::now();
    while let Err(error) = node.records.abort(id).await {
        tracing::debug!(node = %node.id, blob = %id, %error, "a pending blob was not aborted");
        if began.elapsed() > ttl {
            break;
        }
        tokio::time::sleep(ttl / 20).await;
    }
    collect_blobs(&node, &[Blob { id, length }]).await;
}

/// Refuses a blob that cannot fit, judging by what the nodes have reported. Only fresh reports lead to a refusal.
async fn check_room(node: &Arc<ChunkNode>, placement: &Placement, bytes: u64) -> Result<(), Error> {
    let quorum = placement.write_quorum() as u64;
    // A node holds at most one copy.
    let room = |if_unknown: u64| {
        let free = |member| {
            node.peers.free_bytes(member).unwrap_or(if node.peers.is_suspect(member) {
                bytes
            } else {
                if_unknown
            })
        };
        placement.members().map(|member| free(member).min(bytes)).fold(0, u64::saturating_add) / quorum
    };
    // With too few members the write reports why.
    if room(0) >= bytes || (placement.members().count() as u64) < quorum {
        return Ok(());
    }
    join_all(placement.members().map(|member| node.ping(member))).await;
    if room(bytes) >= bytes {
        return Ok(());
    }
    let why = format!("the nodes' disks have no room for {quorum} copies of {bytes} bytes");
    Err(refuse_for_room(node, why).await)
}
