//! Leases: claims that end by themselves unless they are kept alive, and take the keys with them that are attached to them.

use crate::failover::Retry;
use crate::fault::Cause;
use crate::lane::Timing;
use crate::operation::{self, Answered, Kind, mismatched, owned};
use crate::space::Space;
use crate::{Client, Error};
use bytes::Bytes;
use proto::request::{LeaseAsk, LeaseView, Operation, Request, item};
use proto::{DEFAULT_SPACE, LeaseId, LeaseWord};
use std::time::Duration;
use tokio::time::Instant;

/// Of the time that a lease has left, the part that one node is given to keep it alive: others are there for the rest.
const ATTEMPT: u32 = 4;
const ATTEMPT_MIN: Duration = Duration::from_millis(50);

/// A lease: granted by [`Client::lease`](crate::Client::lease).
#[derive(Debug)]
pub struct Lease {
    /// In the default space, and without the trace of the grant: a lease may outlive that by far.
    client: Client,
    id: LeaseId,
    ttl: Duration,
    until: Instant,
}

/// How long a lease lasts, by replicated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseTtl {
    /// Each time that it is kept alive, in milliseconds.
    pub ttl_ms: u64,
    /// From the moment at which its shard answered, in milliseconds.
    pub left_ms: u64,
}

impl Client {
    /// A lease that ends after `ttl` unless it is kept alive. Keys can be attached to it, see
    /// [`Transaction::put_leased`], and writes can demand it.
    ///
    /// # Errors
    /// [`Error::Unavailable`] or [`Error::Rejected`].
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        self.grant_lease(None, ttl).await
    }

    /// The same in the shard of `key`: writes of it that have to do with the lease cost no more than others.
    ///
    /// # Errors
    /// As [`lease`](Self::lease).
    pub async fn lease_near(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<Lease, Error> {
        self.grant_lease(Some(owned(key)), ttl).await
    }

    /// The lease of that number, which another program may have been granted. It is kept alive with this.
    ///
    /// # Errors
    /// [`Error::NotFound`] where it has ended; [`Error::Unavailable`] or [`Error::Rejected`].
    pub async fn resume_lease(&self, lease: LeaseId) -> Result<Lease, Error> {
        let client = self.linearizable_in(Space::default());
        let mut lease = Lease { client, id: lease, ttl: Duration::ZERO, until: self.options.until() };
        lease.keep_alive().await?;
        lease.client.options.trace = None;
        Ok(lease)
    }

    /// How long a lease still lasts, by way of the node at `address`; `None` where it has ended or never was.
    ///
    /// # Errors
    /// As [`look`](Self::look).
    pub async fn lease_ttl(&self, address: &str, lease: LeaseId) -> Result<Option<LeaseTtl>, Error> {
        let lane = self.core.directory.lane_at(address).await?;
        let timing = Timing::new(self.options.deadline, Duration::ZERO, None);
        let (request_id, operation) =
            (self.core.shared.random.request_id(), Operation::Lease(LeaseAsk::Look(lease)));
        match lane
            .send(Request::new(DEFAULT_SPACE, timing.deadline, request_id, operation), timing, || {})
            .await
        {
            Ok(reply) => {
                let LeaseView { ttl_ms, left_ms, .. } = reply.try_into().map_err(Error::malformed_reply)?;
                Ok(Some(LeaseTtl { ttl_ms, left_ms }))
            }
            Err(fault) if fault.cause == Cause::NotFound => Ok(None),
            Err(fault) => Err(fault.into_error()),
        }
    }

    async fn grant_lease(&self, near: Option<Bytes>, ttl: Duration) -> Result<Lease, Error> {
        let (mut client, began) = (self.linearizable_in(Space::default()), Instant::now());
        let grant = LeaseAsk::Grant { ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX), near };
        // A lease whose grant is never answered ends by itself.
        let LeaseView { lease, ttl_ms, .. } = client.send(Operation::Lease(grant), Retry::Harmless).await?;
        let ttl = Duration::from_millis(ttl_ms);
        client.options.trace = None;
        Ok(Lease { client, id: lease, ttl, until: began + ttl })
    }
}

impl Lease {
    /// Its number, which is never given again. Of two leases near one key, the later has the higher number.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// How long it lasts each time that it is kept alive.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Until when it lasts at least, as long as it is not revoked.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Has it last its whole time again.
    ///
    /// # Errors
    /// [`Error::NotFound`] where it has ended; any other says that it goes on until [`until`](Self::until).
    pub async fn keep_alive(&mut self) -> Result<(), Error> {
        let (client, began) = (&self.client, Instant::now());
        let deadline = client.options.until().min(self.until);
        let left = self.until.saturating_duration_since(began);
        // An attempt may have been given less than the least.
        let timeout = (left / ATTEMPT).max(ATTEMPT_MIN).min(client.core.shared.config.attempt_timeout);
        self.ttl = match self.renew_in_batch(timeout).await {
            Ok(ttl) => ttl,
            Err(error) if error == Error::NotFound || Instant::now() >= deadline => return Err(error),
            // Any node that answers will do: it finds the leader, or says why it cannot.
            Err(_) => {
                let renew = Operation::Lease(LeaseAsk::KeepAlive(self.id));
                let reply = client.send_until(renew, Retry::HarmlessWithin(timeout), deadline).await?;
                Duration::from_millis(LeaseView::try_from(reply).map_err(Error::malformed_reply)?.ttl_ms)
            }
        };
        self.until = began + self.ttl;
        Ok(())
    }

    /// Renews the lease at the leader of its shard, as an item of a batch.
    async fn renew_in_batch(&self, timeout: Duration) -> Result<Duration, Error> {
        let Client { core, mut options } = self.client.clone();
        options.deadline = options.deadline.min(timeout);
        let key = core.key_of(self.id.shard()).ok_or(Error::NotFound)?;
        let renew = item::Operation::Lease { key, word: LeaseWord::KeepAlive(self.id) };
        match core.call(operation::Operation(Kind::Item(renew)), &options).await? {
            Answered::Kept(ttl) => Ok(ttl),
            other => mismatched(&other),
        }
    }

    /// Ends it. The keys that are attached to it are removed at once, or in a moment.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] where a node may have ended it, [`Error::Unavailable`] where none has heard:
    /// it ends by itself. One that has ended already is no error.
    pub async fn revoke(self) -> Result<(), Error> {
        match self.client.send(Operation::Lease(LeaseAsk::Revoke(self.id)), Retry::Idempotent).await {
            Ok(LeaseView { .. }) | Err(Error::NotFound) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
