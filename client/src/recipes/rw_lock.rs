//! One writer, or any number of readers.

use super::held::{KeyClaimRequest, acquire_claim};
use super::wakeups::retry_on_change;
use super::{Held, Lock, TTL_DEFAULT, default_holder_name, linearizable_client};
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
        Self { client: linearizable_client(client), prefix: format!("rwlocks/{{{name}}}/"), ttl: TTL_DEFAULT }
    }

    /// Sets how long a holder keeps the lock without renewing its lease.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// The lock among writers, which keeps readers out.
    fn writer_lock(&self) -> Lock {
        Lock::from_prefix_and_name(&self.client, self.prefix.clone(), default_holder_name()).ttl(self.ttl)
    }

    fn readers_prefix(&self) -> String {
        format!("{}readers/", self.prefix)
    }

    /// Acquires the lock for reading, once no writer holds or awaits it.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn read(&self) -> Result<Held, Error> {
        let writer = self.writer_lock().holder_key();
        acquire_claim(&self.client, &writer, self.ttl, |lease| {
            let key = format!("{}{lease}", self.readers_prefix());
            let aim = KeyClaimRequest {
                conditions: vec![(writer.clone(), WritePrecondition::Absent)],
                ..KeyClaimRequest::for_key(key)
            };
            Box::pin(aim.try_claim(self.client.clone(), default_holder_name(), lease))
        })
        .await
    }

    /// Acquires the lock for writing, once it has no other holder.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn write(&self) -> Result<Held, Error> {
        loop {
            let mut held = self.writer_lock().acquire().await?;
            tokio::select! {
                gone = self.wait_for_readers() => return gone.map(|()| held),
                // Another writer may be first now.
                () = held.lost() => {}
            }
        }
    }

    async fn wait_for_readers(&self) -> Result<(), Error> {
        let readers = self.readers_prefix();
        retry_on_change(&self.client, &readers, self.ttl, || {
            let mut left = self.client.scan(Range::prefix(&readers));
            Box::pin(async move {
                Ok(left.next_page().await?.is_none_or(|page| page.records.is_empty()).then_some(()))
            })
        })
        .await
    }
}
