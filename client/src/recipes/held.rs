//! What is held: a key that goes with a lease, and how it is taken.

use super::keeper::{LeaseRenewer, RETRY_PAUSE};
use super::wait_queue::WaitQueue;
use super::wakeups::until_some;
use crate::{Client, Code, Error, Expect, Fence, LeaseId, Record, Revision, Value};
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Something that this process holds until it lets go, or is cut off for too long. Dropping it lets go, too, a moment later.
#[derive(Debug)]
pub struct Held {
    keeper: LeaseRenewer,
    fence: Fence,
}

/// Who holds something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// What the holder says of itself: the name of its host and its process's id, or the candidate of an election.
    pub name: String,
    /// The lease by which it holds.
    pub lease: LeaseId,
    /// See [`Held::token`].
    pub token: u64,
}

impl Held {
    pub(super) fn new(client: &Client, keeper: LeaseRenewer, (key, revision): (String, Revision)) -> Self {
        keeper.rest(key.clone(), revision);
        Self { keeper, fence: Fence { space: client.options.space.clone(), key, token: revision.0 } }
    }

    /// Rises from one holder to the next: who is told of a lower one than before is told by a holder that has lost.
    pub fn token(&self) -> u64 {
        self.fence.token
    }

    /// The fencing token as a condition for [`Draft::when_held`](crate::Draft::when_held).
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }

    /// A write that demands this lease takes effect only as long as it is alive.
    pub fn lease(&self) -> LeaseId {
        self.keeper.lease()
    }

    /// A condition for transactions: they take effect only as long as this is held. It is stricter than the lease, for people
    /// may take away what is held by removing its key.
    pub fn guard(&self) -> (&str, Expect) {
        (&self.fence.key, self.fence.condition().1)
    }

    /// Resolves when this is lost, or will be in a moment: what rests on it must stop now.
    pub async fn lost(&mut self) {
        self.keeper.lost().await;
    }

    /// When others may hold it, if [`lost`](Self::lost) has resolved; until then it is later.
    pub fn until(&self) -> Instant {
        self.keeper.until()
    }

    /// Lets go at once.
    ///
    /// # Errors
    /// Where no node has heard: others have their turn when the lease has ended.
    pub async fn release(self) -> Result<(), Error> {
        self.keeper.end().await
    }
}

impl Holder {
    /// The holder that a key tells of.
    pub(super) fn of(found: &Value) -> Option<Self> {
        Self::told(&found.bytes, found.revision)
    }

    /// The same of a key in a list.
    pub(super) fn in_record(record: &Record) -> Option<Self> {
        Self::told(&record.value, record.revision)
    }

    fn told(value: &[u8], revision: Revision) -> Option<Self> {
        let text = String::from_utf8_lossy(value);
        let (name, lease) = text.strip_suffix(')')?.rsplit_once(" (lease ")?;
        let lease = LeaseId(lease.parse().ok()?);
        Some(Self { name: name.to_owned(), lease, token: revision.0 })
    }
}

/// What is to be taken: a key that does not exist, where some conditions hold.
#[derive(Clone, Debug)]
pub(super) struct AcquireRequest {
    pub(super) key: String,
    pub(super) conditions: Vec<(String, Expect)>,
    /// The queue that the taker leaves in the same transaction.
    pub(super) queue: Option<WaitQueue>,
}

impl AcquireRequest {
    pub(super) fn free(key: String) -> Self {
        Self { key, conditions: Vec::new(), queue: None }
    }

    /// Like [`take`](Self::take), but costs only a read while the key exists.
    pub(super) async fn take_if_absent(
        self,
        client: Client,
        name: String,
        lease: LeaseId,
    ) -> Result<Option<(String, Revision)>, Error> {
        let Some(found) = client.get(&self.key).await? else { return self.take(client, name, lease).await };
        let is_own = Holder::of(&found).is_some_and(|holder| holder.lease == lease);
        Ok(is_own.then_some((self.key, found.revision)))
    }

    /// Takes it with a lease, if that is possible now; the key, and when it was taken. A key that this lease has taken before
    /// is its own: what became of an attempt is not always known.
    pub(super) async fn take(
        self,
        client: Client,
        name: String,
        lease: LeaseId,
    ) -> Result<Option<(String, Revision)>, Error> {
        let Self { key, conditions, queue } = self;
        let value = format!("{name} (lease {lease})");
        let is_own = |found: &Value| found.bytes == value.as_bytes();
        let found = loop {
            let mut free = client.transaction().when(&key, Expect::Absent);
            for (key, expect) in &conditions {
                free = free.when(key, *expect);
            }
            if let Some(queue) = &queue {
                free = free.delete(queue.key(lease));
            }
            match free.put_leased(&key, &value, lease).otherwise().get(&key).commit().await {
                Ok(taken) if taken.held => break client.get(&key).await?,
                Ok(taken) => break taken.results.into_iter().next().flatten(),
                Err(Error::Indeterminate { .. }) => sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error),
            }
        };
        Ok(found.filter(is_own).map(|found| (key, found.revision)))
    }
}

/// Holds something that `attempt` takes with a lease, if it can be taken now.
pub(super) async fn try_acquire<'a>(
    client: &Client,
    near: &str,
    ttl: Duration,
    attempt: impl FnOnce(LeaseId) -> BoxFuture<'a, Result<Option<(String, Revision)>, Error>>,
) -> Result<Option<Held>, Error> {
    let mut keeper = LeaseRenewer::begin(client, near, ttl).await?;
    let lease = keeper.lease();
    let taken = tokio::select! {
        taken = attempt(lease) => taken?,
        () = keeper.lost() => None,
    };
    // The key goes with the lease, where it was taken. The answer may also have waited through a pause of this process.
    if keeper.is_lost() {
        return Err(Error::Unavailable { attempts: 1, last: format!("no answer while {lease} was alive") });
    }
    Ok(taken.map(|taken| Held::new(client, keeper, taken)))
}

/// Holds something that `attempt` takes with a lease; tried whenever something has changed under `prefix`.
pub(super) async fn acquire<'a>(
    client: &Client,
    prefix: &str,
    ttl: Duration,
    attempt: impl Fn(LeaseId) -> BoxFuture<'a, Result<Option<(String, Revision)>, Error>>,
) -> Result<Held, Error> {
    let attempt = &attempt;
    acquire_with(client, prefix, ttl, |lease| until_some(client, prefix, ttl, move || attempt(lease))).await
}

/// Holds what `wait` takes with a lease near the key `near`. Starts again with a new lease if the lease is lost first.
pub(super) async fn acquire_with<F>(
    client: &Client,
    near: &str,
    ttl: Duration,
    wait: impl Fn(LeaseId) -> F,
) -> Result<Held, Error>
where
    F: Future<Output = Result<(String, Revision), Error>>,
{
    loop {
        let mut keeper = LeaseRenewer::begin(client, near, ttl).await?;
        let taken = tokio::select! {
            taken = wait(keeper.lease()) => taken,
            // Somebody else may have taken it by the time that another lease is there.
            () = keeper.lost() => continue,
        };
        return match taken {
            // The answer waited through a pause of this process.
            Ok(_) if keeper.is_lost() => continue,
            Ok(taken) => Ok(Held::new(client, keeper, taken)),
            Err(Error::Rejected { code: Code::LeaseEnded, .. }) => continue,
            Err(error) => Err(error),
        };
    }
}
