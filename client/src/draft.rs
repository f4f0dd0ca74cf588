//! Optimistic transactions. A draft reads at once and buffers its writes; the commit applies them on the condition that every key,
//! range and sequence that the draft read is unchanged. Otherwise the caller's closure runs again on a new draft.

mod commit;
mod log;
pub(crate) mod scan;
pub(crate) mod sequence;
mod state;

use crate::fence::Fence;
use crate::operation::{Value, copy_to_bytes};
use crate::sync::lock_ignoring_poison;
use crate::transaction::{Key, ttl_to_expiry};
use crate::{Client, Error};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::{KeyExpiry, LeaseId, WritePrecondition};
use state::{BufferedWrite, DraftPrecondition, DraftState};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// One attempt at a transaction, see [`Client::try_transact`](crate::Client::try_transact). Reads see the draft's own writes, which
/// take effect at the commit. Clones are the same draft.
#[derive(Clone, Debug)]
pub struct Draft {
    client: Client,
    state: Arc<Mutex<DraftState>>,
}

impl Draft {
    /// Returns the same draft, addressing keys in the named space.
    #[must_use]
    pub fn space(&self, name: impl AsRef<str>) -> Self {
        Self { client: self.client.space(name), state: self.state.clone() }
    }

    /// Reads `key` as this transaction sees it: its own write, or else the stored value. Reads are repeatable.
    ///
    /// # Errors
    /// As [`Client::get`](crate::Client::get). Propagate the error from the closure.
    pub fn get(&self, key: impl AsRef<[u8]>) -> BoxFuture<'static, Result<Option<Bytes>, Error>> {
        let (draft, key) = (self.clone(), self.qualify_key(key));
        Box::pin(async move {
            loop {
                if let Some(value) = lock_ignoring_poison(&draft.state).visible_value(&key) {
                    return Ok(value);
                }
                draft.read_into_read_set(&key).await?;
            }
        })
    }

    /// Sets `key` at the commit.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.buffer_write(key, BufferedWrite::Put(copy_to_bytes(value), KeyExpiry::Forever));
    }

    /// Sets `key` at the commit. It expires `ttl` later, unless it is written again before.
    pub fn put_for(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) {
        self.buffer_write(key, BufferedWrite::Put(copy_to_bytes(value), ttl_to_expiry(ttl)));
    }

    /// Sets `key` at the commit and attaches it to `lease`. If the lease has ended, the transaction fails with
    /// [`Code::LeaseEnded`](crate::Code::LeaseEnded).
    pub fn put_leased(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: LeaseId) {
        self.buffer_write(key, BufferedWrite::Put(copy_to_bytes(value), KeyExpiry::WithLease(lease)));
    }

    /// Adds `value` to the end of the value of `key` at the commit; an absent key counts as empty. The key keeps its lease or TTL.
    /// The transaction reads the key and writes its whole value.
    pub fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        lock_ignoring_poison(&self.state).buffer_append(self.qualify_key(key), value.as_ref());
    }

    /// Removes `key` at the commit, if it exists.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.buffer_write(key, BufferedWrite::Delete);
    }

    /// Commits only if `expect` holds for the stored `key`. Otherwise the transaction fails with [`Error::VersionMismatch`]
    /// and is not retried.
    pub fn when(&self, key: impl AsRef<[u8]>, expect: WritePrecondition) {
        lock_ignoring_poison(&self.state)
            .preconditions
            .push(DraftPrecondition::Key(self.qualify_key(key), expect));
    }

    /// Commits only while the holder of `fence` has its lock. Otherwise the transaction fails with
    /// [`Code::LeaseEnded`](crate::Code::LeaseEnded) and does not run again.
    pub fn when_held(&self, fence: &Fence) {
        lock_ignoring_poison(&self.state).preconditions.push(DraftPrecondition::Held(fence.clone()));
    }

    /// Commits only while `lease` is alive. Otherwise the transaction fails with [`Code::LeaseEnded`](crate::Code::LeaseEnded).
    pub fn while_alive(&self, lease: LeaseId) {
        lock_ignoring_poison(&self.state).leases.insert(lease);
    }

    fn qualify_key(&self, key: impl AsRef<[u8]>) -> Key {
        Key { space: self.client.options.space.clone(), key: copy_to_bytes(key) }
    }

    fn buffer_write(&self, key: impl AsRef<[u8]>, write: BufferedWrite) {
        lock_ignoring_poison(&self.state).writes.insert(self.qualify_key(key), write);
    }

    /// Reads a key from the cluster, without making it part of the transaction.
    async fn fetch_untracked(&self, Key { space, key }: &Key) -> Result<Option<Value>, Error> {
        self.client.linearizable_in_space(space.clone()).get(key).await
    }

    /// Adds a key to the read set. Of two concurrent reads of one key, the first answer counts.
    async fn read_into_read_set(&self, key: &Key) -> Result<(), Error> {
        let found = self.fetch_untracked(key).await.inspect_err(|_| self.note_failed_read())?;
        lock_ignoring_poison(&self.state).reads.entry(key.clone()).or_insert(found);
        Ok(())
    }

    fn note_failed_read(&self) {
        lock_ignoring_poison(&self.state).has_failed_read = true;
    }
}
