//! Group commit for restored files. The fence makes a transaction span groups, which is too slow for each small file.

use super::bucket_restore::BucketRestore;
use crate::{Error, ObjectPath, SPACE, keys};
use chunks::{Blob, BlobRecordClient};
use client::WritePrecondition;
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use tokio::sync::Mutex;

/// The limits of a transaction of several files. A transaction takes 1,024 conditions and actions.
const BATCH_OPERATIONS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 512 << 10;

/// A change of one file takes no further version beyond these.
pub(super) const STEP_VERSIONS_MAX: usize = 200;
const STEP_BYTES_MAX: usize = 64 << 10;

/// An atomic change of one file.
#[derive(Default)]
pub(super) struct FileWrite {
    pub(super) conditions: BTreeMap<Vec<u8>, WritePrecondition>,
    /// `None` deletes the key.
    pub(super) values: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    pub(super) released: Vec<Blob>,
}

/// Commits the writes of concurrent callers together. Each must write another file.
pub(super) struct WriteBatcher<'a> {
    bucket: &'a BucketRestore<'a>,
    blob_records: BlobRecordClient,
    queue: RefCell<VecDeque<Rc<QueuedWrite>>>,
    commit_lock: Mutex<()>,
}

struct QueuedWrite {
    write: FileWrite,
    blob_owner: Vec<u8>,
    held: OnceCell<Result<bool, Error>>,
}

impl FileWrite {
    pub(super) fn is_full(&self, bytes_max: usize) -> bool {
        self.values.len() >= STEP_VERSIONS_MAX || self.bytes() >= bytes_max
    }

    fn bytes(&self) -> usize {
        let parts = self.conditions.keys().chain(self.values.keys()).chain(self.values.values().flatten());
        parts.map(Vec::len).sum::<usize>() + size_of_val(self.released.as_slice())
    }
}

impl<'a> WriteBatcher<'a> {
    pub(super) fn new(bucket: &'a BucketRestore<'a>) -> Self {
        let blob_records = BlobRecordClient::new(&bucket.client);
        Self { bucket, blob_records, queue: RefCell::default(), commit_lock: Mutex::new(()) }
    }

    /// The size at which a change of one file takes no further version.
    pub(super) fn step_bytes_max(&self) -> usize {
        STEP_BYTES_MAX.min(self.batch_bytes_max() / 2)
    }

    /// Half of the cluster's limit is left for the records of released blobs, and the encoding.
    fn batch_bytes_max(&self) -> usize {
        BATCH_BYTES_MAX.min(self.bucket.client.cached_cluster().limits.batch_bytes_max / 2)
    }

    /// Returns whether the conditions of `write` held.
    pub(super) async fn commit(&self, path: &ObjectPath, write: FileWrite) -> Result<bool, Error> {
        let queued =
            Rc::new(QueuedWrite { write, blob_owner: keys::blob_owner(path), held: OnceCell::new() });
        self.queue.borrow_mut().push_back(queued.clone());
        let _committing = self.commit_lock.lock().await;
        loop {
            if let Some(held) = queued.held.get() {
                return held.clone();
            }
            self.commit_batch(&self.take_batch()).await;
        }
    }

    fn take_batch(&self) -> Vec<Rc<QueuedWrite>> {
        let (mut queue, mut operations, mut bytes) = (self.queue.borrow_mut(), 0, 0);
        assert!(!queue.is_empty(), "callers are cancelled together, so a write without a result is queued");
        let bytes_max = self.batch_bytes_max();
        let fitting = queue.iter().map(|queued| &queued.write).take_while(|write| {
            operations += write.conditions.len() + write.values.len() + 1;
            bytes += write.bytes();
            operations <= BATCH_OPERATIONS_MAX && bytes <= bytes_max
        });
        let count = fitting.count().max(1);
        queue.drain(..count).collect()
    }

    /// Bisects after a conflict, so that a file that clients keep changing fails no other.
    async fn commit_batch(&self, batch: &[Rc<QueuedWrite>]) {
        let mut parts = vec![batch];
        while let Some(part) = parts.pop() {
            let held = self.commit_together(part).await;
            if held == Ok(false) && part.len() > 1 {
                parts.extend(part.chunks(part.len().div_ceil(2)));
                continue;
            }
            for queued in part {
                queued.held.get_or_init(|| held.clone());
            }
        }
    }

    async fn commit_together(&self, writes: &[Rc<QueuedWrite>]) -> Result<bool, Error> {
        let mut transaction = self.bucket.client.transaction();
        for queued in writes {
            let FileWrite { conditions, values, released } = &queued.write;
            transaction = conditions.iter().fold(transaction, |all, (key, guard)| all.when(key, *guard));
            transaction = values.iter().fold(transaction, |all, (key, value)| match value {
                Some(value) => all.put(key, value),
                None => all.delete(key),
            });
            transaction =
                self.blob_records.release(transaction, &queued.blob_owner, released).await?.space(SPACE);
        }
        let held = self.bucket.commit(transaction).await?;
        if held {
            self.bucket.ensure_exists().await?;
        }
        Ok(held)
    }
}
