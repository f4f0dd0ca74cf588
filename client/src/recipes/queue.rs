//! Items that come out in the order in which they went in.

use super::held::{AcquireRequest, try_acquire};
use super::wakeups::until_some;
use super::{Held, TTL_DEFAULT, fresh, whoami};
use crate::{Client, Error, Expect, Range, Record, Scan};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long an empty queue is waited at before it is looked at without being told of a change.
const PATIENCE: Duration = Duration::from_secs(10);

/// How many items are read together: the first one is free as a rule.
const ITEMS_AT_ONCE: u32 = 4;

/// A queue. Items that are [taken](Self::take) come back unless they are done: each is worked on at least once. Those that are
/// [popped](Self::pop) are out at once: each comes to one worker at most, and one that dies with it is lost.
#[derive(Clone, Debug)]
pub struct Queue {
    client: Client,
    prefix: String,
    ttl: Duration,
}

/// An item that this process works on. Dropped, it comes back to the queue.
#[derive(Debug)]
pub struct Taken {
    /// The item.
    pub item: Vec<u8>,
    client: Client,
    /// What stands for the item in the queue.
    key: String,
    held: Held,
}

/// An item on which nobody worked a moment ago.
struct Free {
    key: String,
    /// What stands for whoever works on it.
    claim: String,
    /// How the item is, as long as it is the same.
    expect: Expect,
    item: Vec<u8>,
}

/// See [`Queue::free`].
struct FreeItems<'q> {
    queue: &'q Queue,
    /// What stands for those who work on items.
    claimed: BTreeSet<String>,
    pages: Scan,
    page: std::vec::IntoIter<Record>,
}

impl FreeItems<'_> {
    async fn next(&mut self) -> Result<Option<Free>, Error> {
        loop {
            for Record { key, value, version, revision } in self.page.by_ref() {
                let key = String::from_utf8_lossy(&key).into_owned();
                let claim = key.replacen(&self.queue.items(), &self.queue.claims(), 1);
                if !self.claimed.contains(&claim) {
                    let expect = Expect::Exactly { version, revision };
                    return Ok(Some(Free { key, claim, expect, item: value.to_vec() }));
                }
            }
            let Some(page) = self.pages.next_page().await? else { return Ok(None) };
            self.page = page.records.into_iter();
        }
    }
}

impl Taken {
    /// The hold on the item: it is lost where this process is cut off for too long, and another has its turn.
    pub fn held(&mut self) -> &mut Held {
        &mut self.held
    }

    /// Takes the item out of the queue, as long as nobody else works on it.
    ///
    /// # Errors
    /// [`Error::NotFound`] where the hold on it was lost; [`Error::Indeterminate`] where it may be out.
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
        Self { client: fresh(client), prefix: format!("queues/{{{name}}}/"), ttl: TTL_DEFAULT }
    }

    /// For how long an item stays taken by a worker that is not heard from.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    fn items(&self) -> String {
        format!("{}items/", self.prefix)
    }

    fn claims(&self) -> String {
        format!("{}taken/", self.prefix)
    }

    /// Puts an item at the end; its number.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] where it may be there.
    pub async fn push(&self, item: impl AsRef<[u8]>) -> Result<u64, Error> {
        Ok(self.client.put_next(self.items(), item).await?.number)
    }

    /// Takes the first item that nobody works on, if there is one.
    ///
    /// # Errors
    /// Where the cluster cannot be asked for as long as a call may take.
    pub async fn try_take(&self) -> Result<Option<Taken>, Error> {
        let mut free = self.free().await?;
        while let Some(Free { key, claim, expect, item }) = free.next().await? {
            let aim = AcquireRequest {
                conditions: vec![(key.clone(), expect)],
                ..AcquireRequest::free(claim.clone())
            };
            let taken = try_acquire(&self.client, &claim, self.ttl, |lease| {
                Box::pin(aim.take(self.client.clone(), whoami(), lease))
            });
            if let Some(held) = taken.await? {
                return Ok(Some(Taken { item, client: self.client.clone(), key, held }));
            }
        }
        Ok(None)
    }

    /// The items on which nobody works now. Whoever is faster with one is noticed when it is taken.
    async fn free(&self) -> Result<FreeItems<'_>, Error> {
        let claims = self.client.scan(Range::prefix(self.claims())).collect(usize::MAX).await?;
        let claimed = claims.iter().map(|claim| String::from_utf8_lossy(&claim.key).into_owned()).collect();
        let range = Range { page_records: ITEMS_AT_ONCE, ..Range::prefix(self.items()) };
        let pages = self.client.scan(range);
        Ok(FreeItems { queue: self, claimed, pages, page: Vec::new().into_iter() })
    }

    /// Takes the first item that nobody works on, once there is one.
    ///
    /// # Errors
    /// As [`try_take`](Self::try_take).
    pub async fn take(&self) -> Result<Taken, Error> {
        until_some(&self.client, &self.prefix, PATIENCE, || Box::pin(self.try_take())).await
    }

    /// Takes the first item out that nobody works on, if there is one. Where this is dropped before it has ended, an item may be
    /// lost.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] where one may be out.
    pub async fn try_pop(&self) -> Result<Option<Vec<u8>>, Error> {
        let mut free = self.free().await?;
        while let Some(Free { key, claim, expect, item }) = free.next().await? {
            let out = self.client.transaction().when(&key, expect).when(&claim, Expect::Absent).delete(&key);
            if out.commit().await?.held {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    /// Takes the first item out that nobody works on, once there is one. Where this is dropped before it has ended, an item may be
    /// lost.
    ///
    /// # Errors
    /// As [`try_pop`](Self::try_pop).
    pub async fn pop(&self) -> Result<Vec<u8>, Error> {
        until_some(&self.client, &self.prefix, PATIENCE, || Box::pin(self.try_pop())).await
    }
}
