//! A distributed counting semaphore.

use super::held::{KeyClaimRequest, acquire_with_new_lease, try_acquire_claim};
use super::wait_queue::{WAITERS, WaitQueue};
use super::{Held, HolderInfo, TTL_DEFAULT, default_holder_name, linearizable_client};
use crate::{Client, Error, LeaseId, Range, Record, Revision};
use common::btree::CollectBTree;
use std::collections::BTreeSet;
use std::time::Duration;

/// A semaphore with a fixed number of permits, each held like a lock. All users must specify the same number.
#[derive(Clone, Debug)]
pub struct Semaphore {
    client: Client,
    prefix: String,
    places: u32,
    ttl: Duration,
}

impl Semaphore {
    /// The semaphore `name`, with `places` permits.
    pub fn new(client: &Client, name: &str, places: u32) -> Self {
        let prefix = format!("semaphores/{{{name}}}/");
        Self { client: linearizable_client(client), prefix, places, ttl: TTL_DEFAULT }
    }

    /// Sets how long a holder keeps its permit without renewing its lease.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Waits for a free permit and acquires it.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn acquire(&self) -> Result<Held, Error> {
        let queue = self.new_wait_queue();
        acquire_with_new_lease(&self.client, &self.prefix, self.ttl, |lease| {
            queue.retry_while_queued(&self.client, lease, move || Box::pin(self.try_claim(lease)))
        })
        .await
    }

    /// Acquires a permit if one is free.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable.
    pub async fn try_acquire(&self) -> Result<Option<Held>, Error> {
        try_acquire_claim(&self.client, &self.prefix, self.ttl, |lease| Box::pin(self.try_claim(lease))).await
    }

    fn new_wait_queue(&self) -> WaitQueue {
        WaitQueue::new(&self.prefix, self.prefix.clone())
    }

    /// The keys of the held permits. The waiters' keys sort after them, so the scan stops early.
    async fn list_held_permits(&self) -> Result<Vec<Record>, Error> {
        let waiters = format!("{}{WAITERS}", self.prefix);
        let page_records = self.places.saturating_add(1).min(crate::PAGE_RECORDS);
        let mut pages = self.client.scan(Range { page_records, ..Range::prefix(&self.prefix) });
        let mut held = Vec::new();
        while let Some(page) = pages.next_page().await? {
            for record in page.records {
                if record.key.starts_with(waiters.as_bytes()) {
                    return Ok(held);
                }
                held.push(record);
            }
        }
        Ok(held)
    }

    async fn try_claim(&self, lease: LeaseId) -> Result<Option<(String, Revision)>, Error> {
        let held = self.list_held_permits().await?;
        // An earlier attempt with an unknown outcome may have acquired a permit for this lease.
        let is_own =
            |record: &&Record| HolderInfo::from_record(record).is_some_and(|holder| holder.lease == lease);
        if let Some(own) = held.iter().find(is_own) {
            return Ok(Some((String::from_utf8_lossy(&own.key).into_owned(), own.revision)));
        }
        let held: BTreeSet<&[u8]> = held.iter().map(|record| &*record.key).collect_set();
        let places = (0..self.places).map(|place| format!("{}{place}", self.prefix));
        for key in places.filter(|key| !held.contains(key.as_bytes())) {
            let aim = KeyClaimRequest { queue: Some(self.new_wait_queue()), ..KeyClaimRequest::for_key(key) };
            let taken = aim.try_claim(self.client.clone(), default_holder_name(), lease).await?;
            if taken.is_some() {
                return Ok(taken);
            }
        }
        Ok(None)
    }
}
