//! A distributed FIFO queue.

use super::held::{KeyClaimRequest, try_acquire_claim};
use super::wakeups::retry_on_change;
use super::{Held, TTL_DEFAULT, default_holder_name, linearizable_client};
use crate::{Client, Error, Range, Record, Scan, WritePrecondition};
use std::collections::BTreeSet;
use std::time::Duration;

/// How often a waiter polls an empty queue if no change arrives.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The items read per page; the first is usually unclaimed.
const ITEMS_AT_ONCE: u32 = 4;

/// A FIFO queue. [Taken](Self::take) items return to the queue unless marked done, so each is processed at least once.
/// [Popped](Self::pop) items are removed immediately, so each is delivered at most once and is lost if its worker crashes.
#[derive(Clone, Debug)]
pub struct Queue {
    client: Client,
    prefix: String,
    ttl: Duration,
}

/// An item that this process has claimed. Dropping it returns the item to the queue.
#[derive(Debug)]
pub struct ClaimedItem {
    /// The item.
    pub item: Vec<u8>,
    client: Client,
    /// The item's key.
    key: String,
    held: Held,
}

/// An item that was unclaimed when it was read.
struct QueueItemCandidate {
    key: String,
    /// The key that a worker creates to claim the item.
    claim: String,
    /// The condition that the item is unchanged.
    expect: WritePrecondition,
    item: Vec<u8>,
}

/// See [`Queue::unclaimed_items`].
struct UnclaimedItemIter<'q> {
    queue: &'q Queue,
    /// The keys of existing claims.
    claimed: BTreeSet<String>,
    pages: Scan,
    page: std::vec::IntoIter<Record>,
}

impl UnclaimedItemIter<'_> {
    async fn next(&mut self) -> Result<Option<QueueItemCandidate>, Error> {
        loop {
            for Record { key, value, version, revision } in self.page.by_ref() {
                let key = String::from_utf8_lossy(&key).into_owned();
                let claim = key.replacen(&self.queue.items_prefix(), &self.queue.claims_prefix(), 1);
                if !self.claimed.contains(&claim) {
                    let expect = WritePrecondition::Exactly { version, revision };
                    return Ok(Some(QueueItemCandidate { key, claim, expect, item: value.to_vec() }));
                }
            }
            let Some(page) = self.pages.next_page().await? else { return Ok(None) };
            self.page = page.records.into_iter();
        }
    }
}

impl ClaimedItem {
    /// The claim on the item. If this process is disconnected for too long, it loses the claim and another worker can take
    /// the item.
    pub fn held(&mut self) -> &mut Held {
        &mut self.held
    }

    /// Removes the item from the queue, provided that the claim is still held.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the claim was lost; [`Error::Indeterminate`] if the item may have been removed.
    pub async fn done(self) -> Result<(), Error> {
        let (claim, expect) = self.held.guard();
        let done =
            self.client.transaction().when(claim, expect).delete(&self.key).delete(claim).commit().await?;
        if done.held { Ok(()) } else { Err(Error::NotFound) }
    }
}

impl Queue {
    /// The queue of that name.
    pub fn new(client: &Client, name: &str) -> Self {
        Self { client: linearizable_client(client), prefix: format!("queues/{{{name}}}/"), ttl: TTL_DEFAULT }
    }

    /// Sets how long a worker keeps an item without renewing its lease.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    fn items_prefix(&self) -> String {
        format!("{}items/", self.prefix)
    }

    fn claims_prefix(&self) -> String {
        format!("{}taken/", self.prefix)
    }

    /// Appends an item and returns its number.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] if the item may have been added.
    pub async fn push(&self, item: impl AsRef<[u8]>) -> Result<u64, Error> {
        Ok(self.client.put_next(self.items_prefix(), item).await?.number)
    }

    /// Claims the first unclaimed item, if there is one.
    ///
    /// # Errors
    /// Fails if the cluster is unreachable for a whole call deadline.
    pub async fn try_take(&self) -> Result<Option<ClaimedItem>, Error> {
        let mut free = self.unclaimed_items().await?;
        while let Some(QueueItemCandidate { key, claim, expect, item }) = free.next().await? {
            let aim = KeyClaimRequest {
                conditions: vec![(key.clone(), expect)],
                ..KeyClaimRequest::for_key(claim.clone())
            };
            let taken = try_acquire_claim(&self.client, &claim, self.ttl, |lease| {
                Box::pin(aim.try_claim(self.client.clone(), default_holder_name(), lease))
            });
            if let Some(held) = taken.await? {
                return Ok(Some(ClaimedItem { item, client: self.client.clone(), key, held }));
            }
        }
        Ok(None)
    }

    /// The currently unclaimed items. A race with another worker is detected when claiming.
    async fn unclaimed_items(&self) -> Result<UnclaimedItemIter<'_>, Error> {
        let claims = self.client.scan(Range::prefix(self.claims_prefix())).collect(usize::MAX).await?;
        let claimed = claims.iter().map(|claim| String::from_utf8_lossy(&claim.key).into_owned()).collect();
        let range = Range { page_records: ITEMS_AT_ONCE, ..Range::prefix(self.items_prefix()) };
        let pages = self.client.scan(range);
        Ok(UnclaimedItemIter { queue: self, claimed, pages, page: Vec::new().into_iter() })
    }

    /// Waits for an unclaimed item and claims the first.
    ///
    /// # Errors
    /// As [`try_take`](Self::try_take).
    pub async fn take(&self) -> Result<ClaimedItem, Error> {
        retry_on_change(&self.client, &self.prefix, POLL_INTERVAL, || Box::pin(self.try_take())).await
    }

    /// Removes and returns the first unclaimed item, if there is one. Cancelling the call may lose an item.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] if an item may have been removed.
    pub async fn try_pop(&self) -> Result<Option<Vec<u8>>, Error> {
        let mut free = self.unclaimed_items().await?;
        while let Some(QueueItemCandidate { key, claim, expect, item }) = free.next().await? {
            let out = self
                .client
                .transaction()
                .when(&key, expect)
                .when(&claim, WritePrecondition::Absent)
                .delete(&key);
            if out.commit().await?.held {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    /// Waits for an unclaimed item, then removes and returns the first. Cancelling the call may lose an item.
    ///
    /// # Errors
    /// As [`try_pop`](Self::try_pop).
    pub async fn pop(&self) -> Result<Vec<u8>, Error> {
        retry_on_change(&self.client, &self.prefix, POLL_INTERVAL, || Box::pin(self.try_pop())).await
    }
}
