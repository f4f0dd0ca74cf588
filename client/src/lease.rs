//! Leases: claims that end by themselves unless they are kept alive, and take the keys with them that are attached to them.

use crate::Error;
use crate::call::{Core, Terms};
use crate::fault::Fault;
use crate::operation::{Answered, Kind, Operation};
use crate::post::{Twice, senseless};
use crate::space::Space;
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use proto::{Consistency, LeaseId};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Of the time that a lease has left, the part that one node is given to keep it alive: others are there for the rest.
const ATTEMPT: u32 = 4;
const ATTEMPT_MIN: Duration = Duration::from_millis(50);

/// A lease: granted by [`Client::lease`](crate::Client::lease).
#[derive(Debug)]
pub struct Lease {
    core: Arc<Core>,
    /// Without the trace of its grant: a lease may outlive that by far.
    terms: Terms,
    id: LeaseId,
    ttl: Duration,
    until: Instant,
}

/// How long a lease lasts, by replicated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct LeaseTtl {
    /// Each time that it is kept alive, in milliseconds.
    pub ttl_ms: u64,
    /// From the moment at which its shard answered, in milliseconds.
    pub left_ms: u64,
}

/// What a node answers.
#[derive(Deserialize)]
struct Answer {
    lease: u64,
    ttl_ms: u64,
}

impl Lease {
    pub(crate) async fn grant(
        core: Arc<Core>,
        terms: Terms,
        near: Option<&[u8]>,
        ttl: Duration,
    ) -> Result<Self, Error> {
        let near = near.map(|near| format!("&near={}", percent_encode(near, NON_ALPHANUMERIC)));
        let path = format!("/v1/leases?ttl={}{}", ttl.as_millis(), near.unwrap_or_default());
        let began = Instant::now();
        // One that is granted and not heard of ends by itself.
        let twice = Twice::Harmless(core.shared.config.attempt_timeout);
        let Answer { lease, ttl_ms } = ask(&core, &terms, &path, terms.until(), twice).await?;
        let ttl = Duration::from_millis(ttl_ms);
        let terms = Terms { trace: None, ..terms };
        Ok(Self { core, terms, id: LeaseId(lease), ttl, until: began + ttl })
    }

    /// The lease of that number, which is kept alive with this.
    pub(crate) async fn resume(core: Arc<Core>, terms: Terms, id: LeaseId) -> Result<Self, Error> {
        let (ttl, until) = (Duration::ZERO, terms.until());
        let mut lease = Self { core, terms, id, ttl, until };
        lease.keep_alive().await?;
        lease.terms.trace = None;
        Ok(lease)
    }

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
        let began = Instant::now();
        let deadline = self.terms.until().min(self.until);
        let left = self.until.saturating_duration_since(began);
        // An attempt may have been given less than the least.
        let patience = (left / ATTEMPT).max(ATTEMPT_MIN).min(self.core.shared.config.attempt_timeout);
        self.ttl = match self.keep_alive_beside_others(patience.min(self.terms.deadline)).await {
            Ok(ttl) => ttl,
            Err(error) if error == Error::NotFound || Instant::now() >= deadline => return Err(error),
            // Any node that answers will do: it finds out whom to ask, and why it cannot.
            Err(_) => {
                let kept = self.say("keepalive", deadline, Twice::Harmless(patience)).await?;
                Duration::from_millis(kept.ttl_ms)
            }
        };
        self.until = began + self.ttl;
        Ok(())
    }

    /// Has the leader of its shard keep it alive, in one message with whatever else that is asked.
    async fn keep_alive_beside_others(&self, patience: Duration) -> Result<Duration, Error> {
        let key = self.core.key_of(self.id.shard()).ok_or(Error::NotFound)?;
        let operation = Operation(Kind::KeepAlive { key, lease: self.id });
        let (consistency, following) = (Consistency::Linearizable, None);
        let terms = self.terms.clone();
        let terms = Terms { space: Space::default(), consistency, following, deadline: patience, ..terms };
        match self.core.call(operation, &terms).await? {
            Answered::Kept(ttl) => Ok(ttl),
            other => unreachable!("a lease is answered with how long it lasts, not {other:?}"),
        }
    }

    /// Ends it. The keys that are attached to it are removed at once, or in a moment.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] where a node may have ended it, [`Error::Unavailable`] where none has heard:
    /// it ends by itself. One that has ended already is no error.
    pub async fn revoke(self) -> Result<(), Error> {
        let twice = Twice::Idempotent(self.core.shared.config.attempt_timeout);
        match self.say("revoke", self.terms.until(), twice).await {
            Ok(_) | Err(Error::NotFound) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn say(&self, word: &str, deadline: Instant, twice: Twice) -> Result<Answer, Error> {
        ask(&self.core, &self.terms, &format!("/v1/leases/{}/{word}?", self.id), deadline, twice).await
    }
}

/// See [`Client::lease_ttl`](crate::Client::lease_ttl).
pub(crate) async fn ttl(
    core: &Core,
    address: &str,
    lease: LeaseId,
    timeout: Duration,
) -> Result<Option<LeaseTtl>, Error> {
    let path = format!("/v1/leases/{lease}?timeout={}", timeout.as_millis().max(1));
    let lane = core.directory.lane_at(address).await?;
    let response = lane.get(&path, timeout, None).await.map_err(|error| Fault::from(error).into_error())?;
    if response.status == 200 {
        return serde_json::from_slice(&response.body).map_err(senseless);
    }
    match Fault::of_refusal(&response) {
        fault if response.status == 404 && !fault.is_unserved => Ok(None),
        fault => Err(fault.into_error()),
    }
}

/// Asks for something that may be said twice; `path` takes a further parameter.
async fn ask(
    core: &Core,
    terms: &Terms,
    path: &str,
    deadline: Instant,
    twice: Twice,
) -> Result<Answer, Error> {
    let message =
        |time: Duration| (format!("{path}&timeout={}", time.as_millis().max(1)).into(), Bytes::new());
    let answer = core.post_anywhere(message, deadline, twice, terms.trace()).await?;
    serde_json::from_slice(&answer).map_err(senseless)
}
