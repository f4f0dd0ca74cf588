//! A distributed mutex.

use super::held::{KeyClaimRequest, acquire_with_new_lease, try_acquire_claim};
use super::wait_queue::WaitQueue;
use super::{Held, HolderInfo, TTL_DEFAULT, default_holder_name, linearizable_client};
use crate::{Client, Error, Fence, LeaseId, Revision};
use futures_util::future::BoxFuture;
use std::time::Duration;

/// A distributed lock. Waiters queue, and a release wakes only the first. FIFO order is not guaranteed: any caller that
/// finds the lock free acquires it.
#[derive(Clone, Debug)]
pub struct Lock {
    client: Client,
    prefix: String,
    ttl: Duration,
    /// The holder name that other clients see.
    name: String,
}

impl Client {
    /// The lock of that name. Its keys start with `locks/{name}/` in this client's space.
    pub fn lock(&self, name: impl AsRef<str>) -> Lock {
        Lock::new(self, name.as_ref())
    }
}

impl Lock {
    /// The lock of that name.
    pub fn new(client: &Client, name: &str) -> Self {
        Self::from_prefix_and_name(client, format!("locks/{{{name}}}/"), default_holder_name())
    }

    /// A lock with a custom key prefix and holder name.
    pub(super) fn from_prefix_and_name(client: &Client, prefix: String, name: String) -> Self {
        Self { client: linearizable_client(client), prefix, ttl: TTL_DEFAULT, name }
    }

    /// Sets how long a holder keeps the lock without renewing its lease.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    pub(super) fn holder_key(&self) -> String {
        format!("{}holder", self.prefix)
    }

    /// The current holder, if any.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn holder(&self) -> Result<Option<HolderInfo>, Error> {
        Ok(self.client.get(self.holder_key()).await?.as_ref().and_then(HolderInfo::from_value))
    }

    /// The fence of the holder with this [token](Held::token), for a process that got the number from the holder.
    pub fn fence_for_token(&self, token: u64) -> Fence {
        Fence { space: self.client.options.space.clone(), key: self.holder_key(), token }
    }

    /// Acquires the lock if it is free.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn try_acquire(&self) -> Result<Option<Held>, Error> {
        try_acquire_claim(&self.client, &self.holder_key(), self.ttl, |lease| self.try_claim(lease)).await
    }

    /// Waits for the lock and acquires it.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn acquire(&self) -> Result<Held, Error> {
        let queue = WaitQueue::new(&self.prefix, self.holder_key());
        let aim =
            &KeyClaimRequest { queue: Some(queue.clone()), ..KeyClaimRequest::for_key(self.holder_key()) };
        acquire_with_new_lease(&self.client, &aim.key, self.ttl, |lease| {
            queue.retry_while_queued(&self.client, lease, move || {
                Box::pin(aim.clone().read_then_try_claim(self.client.clone(), self.name.clone(), lease))
            })
        })
        .await
    }

    fn try_claim(&self, lease: LeaseId) -> BoxFuture<'static, Result<Option<(String, Revision)>, Error>> {
        Box::pin(KeyClaimRequest::for_key(self.holder_key()).try_claim(
            self.client.clone(),
            self.name.clone(),
            lease,
        ))
    }
}
