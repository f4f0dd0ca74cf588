//! Copies blobs from a backup into a running cluster. They get new ids, because an old one may be in use or about to be collected.
//!
//! A copy is pending until all its chunks are stored, so the census never misses a chunk, and an interrupted copy expires. The commit
//! is fenced, so it precedes the removal of the restore's space, after which the nodes release the blobs that have found no owner.

use crate::cluster::chunk_client::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX, ChunkClient};
use crate::cluster::connector::Context;
use crate::random_id::random_u64;
use client::Client;
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::{Code, Error, IntoError};
use service_host::RestoreTarget;
use service_host::chunks::{self, Blob, BlobRecordClient, CHUNK_BYTES};
use service_host::dataset::{DataView, DatasetWriter};
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use tokio::sync::{Mutex, OnceCell, Semaphore, SemaphorePermit};

/// Serves all calls of [`DatasetWriter::copy_blob`] in one run, and bounds their memory together.
pub(crate) struct BlobCopier<'a> {
    context: &'a Context,
    backup: &'a dyn DataView,
    records: BlobRecordClient,
    /// Set by the first copy, once the space of the records exists.
    chunk_client: OnceCell<ChunkClient>,
    blobs_in_flight: Semaphore,
    bytes_in_flight: Semaphore,
    /// The copies that have all their chunks, oldest first. Only the holder of `commit_lock` removes any. Weak, because
    /// a cancelled call may have committed its copy, and a second commit would fail the whole batch.
    uncommitted: RefCell<Vec<Weak<Blob>>>,
    commit_lock: Mutex<()>,
}

impl<'a> BlobCopier<'a> {
    /// Does no I/O.
    pub(crate) fn new(context: &'a Context, client: &Client, backup: &'a dyn DataView) -> Self {
        Self {
            context,
            backup,
            records: BlobRecordClient::new(client),
            chunk_client: OnceCell::new(),
            blobs_in_flight: Semaphore::new(BATCH_CHUNKS_MAX),
            bytes_in_flight: Semaphore::new(BATCH_BYTES_MAX),
            uncommitted: RefCell::default(),
            commit_lock: Mutex::new(()),
        }
    }

    /// See [`DatasetWriter::copy_blob`].
    pub(crate) async fn copy_blob(
        &self,
        writer: &dyn DatasetWriter,
        source: Blob,
        owner: &[u8],
    ) -> Result<Blob, Error> {
        let chunk_client = self.chunk_client.get_or_try_init(|| self.connect(writer)).await?;
        let _slot = acquire(&self.blobs_in_flight, 1).await;
        let random = u128::from(random_u64()) << 64 | u128::from(random_u64());
        let copy = self.records.begin(owner, source.length, random).await.map_err(IntoError::into_error)?;
        stream::iter(0..source.chunk_count())
            .map(|number| self.copy_chunk(chunk_client, source, copy, number))
            .buffer_unordered(BATCH_BYTES_MAX / CHUNK_BYTES)
            .try_collect::<()>()
            .await?;
        self.commit(writer.target(), copy).await?;
        Ok(copy)
    }

    async fn connect(&self, writer: &dyn DatasetWriter) -> Result<ChunkClient, Error> {
        writer.ensure_space(chunks::SPACE, chunks::SPACE).await?;
        let connected = ChunkClient::new(&writer.target().client, self.context).await;
        connected.map_err(|error| Error::new(Code::Unavailable, error.to_string()))
    }

    async fn copy_chunk(
        &self,
        chunk_client: &ChunkClient,
        source: Blob,
        copy: Blob,
        number: u32,
    ) -> Result<(), Error> {
        let range = source.chunk_range(number);
        let _memory = acquire(&self.bytes_in_flight, (range.end - range.start) as u32).await;
        if number > 0 && !self.records.renew(copy.id).await.map_err(IntoError::into_error)? {
            return Err(expired_copy_error());
        }
        let data = self.backup.read_chunk(source, number).await?;
        let restored = chunk_client.restore_chunk(copy.id, number, data).await;
        restored.map_err(|why| Error::new(Code::Unavailable, why.to_string()))
    }

    /// The fence makes a transaction span groups, so all copies that are ready share one.
    async fn commit(&self, target: &RestoreTarget, copy: Blob) -> Result<(), Error> {
        let waiting = Rc::new(copy);
        self.uncommitted.borrow_mut().push(Rc::downgrade(&waiting));
        let _committing = self.commit_lock.lock().await;
        let queued = self.uncommitted.borrow().clone();
        let batch = Vec::from_iter(queued.iter().filter_map(Weak::upgrade).map(|blob| *blob));
        if !batch.contains(&copy) {
            return Ok(());
        }
        let transaction =
            batch.iter().copied().fold(target.client.transaction(), BlobRecordClient::commit_in);
        if !target.fenced(transaction).commit().await.map_err(IntoError::into_error)?.held {
            return Err(expired_copy_error());
        }
        self.uncommitted.borrow_mut().drain(..queued.len());
        Ok(())
    }
}

async fn acquire(semaphore: &Semaphore, permits: u32) -> SemaphorePermit<'_> {
    semaphore.acquire_many(permits).await.expect("the semaphore is never closed")
}

fn expired_copy_error() -> Error {
    let why =
        "another `flotilla restore` has taken over, or this one stalled until its copied chunks expired";
    Error::new(Code::Contended, why)
}
