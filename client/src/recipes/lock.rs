//! One holder at a time.

use super::held::{AcquireRequest, acquire_with, try_acquire};
use super::wait_queue::WaitQueue;
use super::{Held, Holder, TTL_DEFAULT, fresh, whoami};
use crate::{Client, Error, Fence, LeaseId, Revision};
use futures_util::future::BoxFuture;
use std::time::Duration;

/// A lock. Waiters queue, and a release wakes only the first. The order is no guarantee: any caller that finds the lock free
/// takes it.
#[derive(Clone, Debug)]
pub struct Lock {
    client: Client,
    prefix: String,
    ttl: Duration,
    /// What others see of its holder.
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
        Self::under(client, format!("locks/{{{name}}}/"), whoami())
    }

    /// One whose keys begin otherwise, and whose holder calls itself so.
    pub(super) fn under(client: &Client, prefix: String, name: String) -> Self {
        Self { client: fresh(client), prefix, ttl: TTL_DEFAULT, name }
    }

    /// For how long a holder that is not heard from keeps it.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    pub(super) fn key(&self) -> String {
        format!("{}holder", self.prefix)
    }

    /// Who holds it.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn holder(&self) -> Result<Option<Holder>, Error> {
        Ok(self.client.get(self.key()).await?.as_ref().and_then(Holder::of))
    }

    /// The fence of the holder with this [token](Held::token), for a process that got the number from the holder.
    pub fn fence(&self, token: u64) -> Fence {
        Fence { space: self.client.options.space.clone(), key: self.key(), token }
    }

    /// Takes it, if it is free.
    ///
    /// # Errors
    /// Where the cluster cannot be asked.
    pub async fn try_acquire(&self) -> Result<Option<Held>, Error> {
        try_acquire(&self.client, &self.key(), self.ttl, |lease| self.take(lease)).await
    }

    /// Takes it, once it is free.
    ///
    /// # Errors
    /// Where the cluster cannot be asked for as long as a call may take.
    pub async fn acquire(&self) -> Result<Held, Error> {
        let queue = WaitQueue::new(&self.prefix, self.key());
        let aim = &AcquireRequest { queue: Some(queue.clone()), ..AcquireRequest::free(self.key()) };
        acquire_with(&self.client, &aim.key, self.ttl, |lease| {
            queue.wait(&self.client, lease, move || {
                Box::pin(aim.clone().take_if_absent(self.client.clone(), self.name.clone(), lease))
            })
        })
        .await
    }

    fn take(&self, lease: LeaseId) -> BoxFuture<'static, Result<Option<(String, Revision)>, Error>> {
        Box::pin(AcquireRequest::free(self.key()).take(self.client.clone(), self.name.clone(), lease))
    }
}
