//! One writer, or any number of readers.

use super::held::{AcquireRequest, acquire};
use super::wakeups::until_some;
use super::{Held, Lock, TTL_DEFAULT, fresh, whoami};
use crate::{Client, Error, Range, WritePrecondition};
use std::time::Duration;

/// A distributed read-write lock. A waiting writer blocks new readers, so writers do not starve.
#[derive(Clone, Debug)]
pub struct RwLock {
    client: Client,
    prefix: String,
    ttl: Duration,
}

impl RwLock {
    /// The lock of that name.
    pub fn new(client: &Client, name: &str) -> Self {
        Self { client: fresh(client), prefix: format!("rwlocks/{{{name}}}/"), ttl: TTL_DEFAULT }
    }

    /// Sets how long a holder keeps the lock without renewing its lease.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// The lock among writers, which keeps readers out.
    fn writers(&self) -> Lock {
        Lock::under(&self.client, self.prefix.clone(), whoami()).ttl(self.ttl)
    }

    fn readers(&self) -> String {
        format!("{}readers/", self.prefix)
    }

    /// Acquires the lock for reading, once no writer holds or awaits it.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn read(&self) -> Result<Held, Error> {
        let writer = self.writers().key();
        acquire(&self.client, &writer, self.ttl, |lease| {
            let key = format!("{}{lease}", self.readers());
            let aim = AcquireRequest {
                conditions: vec![(writer.clone(), WritePrecondition::Absent)],
                ..AcquireRequest::free(key)
            };
            Box::pin(aim.take(self.client.clone(), whoami(), lease))
        })
        .await
    }

    /// Acquires the lock for writing, once it has no other holder.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn write(&self) -> Result<Held, Error> {
        loop {
            let mut held = self.writers().acquire().await?;
            tokio::select! {
                gone = self.readers_are_gone() => return gone.map(|()| held),
                // Another writer may be first now.
                () = held.lost() => {}
            }
        }
    }

    async fn readers_are_gone(&self) -> Result<(), Error> {
        let readers = self.readers();
        until_some(&self.client, &readers, self.ttl, || {
            let mut left = self.client.scan(Range::prefix(&readers));
            Box::pin(async move {
                Ok(left.next_page().await?.is_none_or(|page| page.records.is_empty()).then_some(()))
            })
        })
        .await
    }
}
