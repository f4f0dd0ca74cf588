//! Acquires and holds a key that is attached to a lease.

use super::lease_renewer::AutoRenewedLeaseGuard;
use super::wait_queue::WaitQueue;
use super::wakeups::retry_on_change;
use crate::{Client, Code, Error, Fence, LeaseId, Record, Revision, Value, WritePrecondition};
use futures_util::future::BoxFuture;
use std::time::Duration;
use tokio::time::Instant;

/// A guard for a lock or other claim, held until it is released or its lease is lost. Dropping it releases the claim in the
/// background.
#[derive(Debug)]
pub struct Held {
    keeper: AutoRenewedLeaseGuard,
    fence: Fence,
}

/// The holder of a lock or other claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderInfo {
    /// The holder's name: its host name and process id, or its candidate name in an election.
    pub name: String,
    /// The holder's lease.
    pub lease: LeaseId,
    /// See [`Held::token`].
    pub token: u64,
}

impl Held {
    pub(super) fn new(
        client: &Client,
        keeper: AutoRenewedLeaseGuard,
        (key, revision): (String, Revision),
    ) -> Self {
        keeper.lose_on_key_change(key.clone(), revision);
        Self { keeper, fence: Fence { space: client.options.space.clone(), key, token: revision.0 } }
    }

    /// The fencing token, which increases with each holder. A token lower than one already seen comes from a stale holder.
    pub fn token(&self) -> u64 {
        self.fence.token
    }

    /// The fencing token as a condition for [`Draft::when_held`](crate::Draft::when_held).
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }

    /// The lease behind this claim. A write that is conditional on it takes effect only while it is alive.
    pub fn lease(&self) -> LeaseId {
        self.keeper.lease()
    }

    /// A transaction condition that holds only while this claim is held. It is stricter than the lease, because an operator
    /// can revoke the claim by deleting its key.
    pub fn guard(&self) -> (&str, WritePrecondition) {
        (&self.fence.key, self.fence.holder_precondition().1)
    }

    /// Resolves when the claim is lost or about to be. Work that depends on it must stop immediately.
    pub async fn lost(&mut self) {
        self.keeper.wait_until_lost().await;
    }

    /// The instant from which another process may hold the claim. It keeps advancing until [`lost`](Self::lost) resolves.
    pub fn until(&self) -> Instant {
        self.keeper.valid_until()
    }

    /// Releases the claim immediately.
    ///
    /// # Errors
    /// Fails if no node confirmed the release; the claim is then freed when its lease expires.
    pub async fn release(self) -> Result<(), Error> {
        self.keeper.revoke_lease().await
    }
}

impl HolderInfo {
    /// Parses the holder from a key's value.
    pub(super) fn from_value(found: &Value) -> Option<Self> {
        Self::parse_holder(&found.bytes, found.revision)
    }

    /// Parses the holder from a scanned record.
    pub(super) fn from_record(record: &Record) -> Option<Self> {
        Self::parse_holder(&record.value, record.revision)
    }

    fn parse_holder(value: &[u8], revision: Revision) -> Option<Self> {
        let text = String::from_utf8_lossy(value);
        let (name, lease) = text.strip_suffix(')')?.rsplit_once(" (lease ")?;
        let lease = LeaseId(lease.parse().ok()?);
        Some(Self { name: name.to_owned(), lease, token: revision.0 })
    }
}

/// A request to create an absent key, subject to conditions.
#[derive(Clone, Debug)]
pub(super) struct KeyClaimRequest {
    pub(super) key: String,
    pub(super) conditions: Vec<(String, WritePrecondition)>,
    /// The wait queue that the acquirer leaves in the same transaction.
    pub(super) queue: Option<WaitQueue>,
}

impl KeyClaimRequest {
    pub(super) fn for_key(key: String) -> Self {
        Self { key, conditions: Vec::new(), queue: None }
    }

    /// Like [`try_claim`](Self::try_claim), but costs only a read while the key exists.
    pub(super) async fn read_then_try_claim(
        self,
        client: Client,
        name: String,
        lease: LeaseId,
    ) -> Result<Option<(String, Revision)>, Error> {
        let Some(found) = client.get(&self.key).await? else {
            return self.try_claim(client, name, lease).await;
        };
        let is_own = HolderInfo::from_value(&found).is_some_and(|holder| holder.lease == lease);
        Ok(is_own.then_some((self.key, found.revision)))
    }

    /// Tries to create the key with a lease; returns the key and its revision. A key that this lease already created counts
    /// as acquired, because an attempt's outcome may be unknown.
    pub(super) async fn try_claim(
        self,
        client: Client,
        name: String,
        lease: LeaseId,
    ) -> Result<Option<(String, Revision)>, Error> {
        let Self { key, conditions, queue } = self;
        let value = format!("{name} (lease {lease})");
        let is_own = |found: &Value| found.bytes == value.as_bytes();
        let mut retries = client.idempotent_retries("claim a key");
        let found = loop {
            retries.begin_attempt().await?;
            let mut free = client.transaction().when(&key, WritePrecondition::Absent);
            for (key, expect) in &conditions {
                free = free.when(key, *expect);
            }
            if let Some(queue) = &queue {
                free = free.delete(queue.waiter_key(lease));
            }
            match free.put_leased(&key, &value, lease).otherwise().get(&key).commit().await {
                Ok(taken) if taken.held => break client.get(&key).await?,
                Ok(taken) => break taken.results.into_iter().next().flatten(),
                Err(Error::Indeterminate { .. }) => {}
                Err(error) => return Err(error),
            }
        };
        Ok(found.filter(is_own).map(|found| (key, found.revision)))
    }
}

/// Grants a lease and runs `attempt` once to acquire a claim with it.
pub(super) async fn try_acquire_claim<'a>(
    client: &Client,
    near: &str,
    ttl: Duration,
    attempt: impl FnOnce(LeaseId) -> BoxFuture<'a, Result<Option<(String, Revision)>, Error>>,
) -> Result<Option<Held>, Error> {
    let mut keeper = AutoRenewedLeaseGuard::grant_and_keep_renewing(client, near, ttl).await?;
    let lease = keeper.lease();
    let taken = tokio::select! {
        taken = attempt(lease) => taken?,
        () = keeper.wait_until_lost() => None,
    };
    // An acquired key expires with the lease. The reply may also have been delayed by a pause of this process.
    if keeper.is_lost() {
        return Err(Error::Unavailable { attempts: 1, last: format!("no answer while {lease} was alive") });
    }
    Ok(taken.map(|taken| Held::new(client, keeper, taken)))
}

/// Acquires a claim with `attempt`, retrying after each change under `prefix`.
pub(super) async fn acquire_claim<'a>(
    client: &Client,
    prefix: &str,
    ttl: Duration,
    attempt: impl Fn(LeaseId) -> BoxFuture<'a, Result<Option<(String, Revision)>, Error>>,
) -> Result<Held, Error> {
    let attempt = &attempt;
    acquire_with_new_lease(client, prefix, ttl, |lease| {
        retry_on_change(client, prefix, ttl, move || attempt(lease))
    })
    .await
}

/// Holds the claim that `wait` acquires with a lease in the shard of `near`. Restarts with a new lease if it is lost first.
pub(super) async fn acquire_with_new_lease<F>(
    client: &Client,
    near: &str,
    ttl: Duration,
    wait: impl Fn(LeaseId) -> F,
) -> Result<Held, Error>
where
    F: Future<Output = Result<(String, Revision), Error>>,
{
    loop {
        let mut keeper = AutoRenewedLeaseGuard::grant_and_keep_renewing(client, near, ttl).await?;
        let taken = tokio::select! {
            taken = wait(keeper.lease()) => taken,
            // Another process may acquire the claim before a new lease is granted.
            () = keeper.wait_until_lost() => continue,
        };
        return match taken {
            // A pause of this process delayed the reply.
            Ok(_) if keeper.is_lost() => continue,
            Ok(taken) => Ok(Held::new(client, keeper, taken)),
            Err(Error::Rejected { code: Code::LeaseEnded, .. }) => continue,
            Err(error) => Err(error),
        };
    }
}
