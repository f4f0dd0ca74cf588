//! Transactions: over any keys, in any spaces, at one moment. They have no session, because what they come to depends on what
//! is there: one that was sent and not answered is never sent again.

use crate::call::{Core, Terms};
use crate::fence::Fence;
use crate::operation::owned;
use crate::post::{Twice, senseless};
use crate::space::Space;
use crate::{Error, Value};
use bytes::Bytes;
use proto::{
    Action, Code, Condition, Expect, ExtendedReply, LEASE_TTL_MS_MAX, LeaseId, Place, Stay, Test,
    TransactionExtension, TransactionReply, TransactionRequest,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Conditions, and what to do where they hold or do not: made by [`Client::transaction`](crate::Client::transaction), carried out by
/// [`commit`](Self::commit).
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    core: Arc<Core>,
    terms: Terms,
    /// Where the keys are that come next.
    space: Space,
    leases: Vec<LeaseId>,
    conditions: Vec<(Key, Wanted)>,
    then: Vec<ActionKind>,
    otherwise: Vec<ActionKind>,
    /// Whether what comes next is done where the conditions do not hold.
    turned: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(pub(crate) Space, pub(crate) Bytes);

#[derive(Clone, Debug)]
enum Wanted {
    Is(Expect),
    Holds(Bytes),
}

#[derive(Clone, Debug)]
pub(crate) enum ActionKind {
    Get(Key),
    Put(Key, Bytes, Stay),
    Delete(Key),
}

/// What a transaction came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transacted {
    /// Whether all conditions held.
    pub held: bool,
    /// For each thing that was done, in their order, what it read: nothing where the key did not exist, or was written.
    pub results: Vec<Option<Value>>,
}

impl Transaction {
    pub(crate) fn new(core: Arc<Core>, terms: Terms) -> Self {
        let space = terms.space.clone();
        let (conditions, then, otherwise) = (Vec::new(), Vec::new(), Vec::new());
        Self { core, terms, space, leases: Vec::new(), conditions, then, otherwise, turned: false }
    }

    /// The keys that come next are in the space of that name.
    pub fn space(self, name: impl AsRef<str>) -> Self {
        Self { space: Space::named(name.as_ref()), ..self }
    }

    fn key(&self, key: impl AsRef<[u8]>) -> Key {
        Key(self.space.clone(), owned(key))
    }

    /// `expect` must hold of a key.
    pub fn when(self, key: impl AsRef<[u8]>, expect: Expect) -> Self {
        let key = self.key(key);
        self.when_key(key, expect)
    }

    /// The holder of `fence` must still have its lock.
    pub fn when_held(self, fence: &Fence) -> Self {
        self.when_key(Key(fence.space.clone(), owned(&fence.key)), fence.expect())
    }

    pub(crate) fn when_key(mut self, key: Key, expect: Expect) -> Self {
        self.conditions.push((key, Wanted::Is(expect)));
        self
    }

    /// A key must have this value.
    pub fn when_value(mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.conditions.push((self.key(key), Wanted::Holds(owned(value))));
        self
    }

    /// What comes next is done where the conditions do not hold, and only then.
    pub fn otherwise(self) -> Self {
        Self { turned: true, ..self }
    }

    pub(crate) fn with(mut self, doing: ActionKind) -> Self {
        if self.turned { &mut self.otherwise } else { &mut self.then }.push(doing);
        self
    }

    /// Reads a key, as it is before the transaction.
    pub fn get(self, key: impl AsRef<[u8]>) -> Self {
        let key = self.key(key);
        self.with(ActionKind::Get(key))
    }

    /// Sets a key.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let key = self.key(key);
        self.with(ActionKind::Put(key, owned(value), Stay::Forever))
    }

    /// Removes a key, where it exists.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Self {
        let key = self.key(key);
        self.with(ActionKind::Delete(key))
    }

    /// The key is removed when the lease ends, unless it is written again before. Nothing is done unless it is alive.
    pub fn put_leased(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: LeaseId) -> Self {
        let key = self.key(key);
        self.with(ActionKind::Put(key, owned(value), Stay::WithLease(lease)))
    }

    /// The key is removed after `ttl`, unless it is written again before.
    pub fn put_for(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> Self {
        let key = self.key(key);
        self.with(ActionKind::Put(key, owned(value), stay_for(ttl)))
    }

    /// Nothing is done, and the transaction fails with [`Code::LeaseEnded`](crate::Code), unless this lease is alive.
    pub fn while_alive(mut self, lease: LeaseId) -> Self {
        self.leases.push(lease);
        self
    }

    /// Carries it out: all of it, or nothing.
    ///
    /// # Errors
    /// [`Error::Indeterminate`] where it may have happened, [`Error::Unavailable`] or [`Error::Rejected`] where it did not.
    pub async fn commit(self) -> Result<Transacted, Error> {
        let deadline = self.terms.until();
        self.send(deadline).await
    }

    pub(crate) async fn send(&self, deadline: Instant) -> Result<Transacted, Error> {
        let answer = self.post(|request| proto::encode(&request), deadline).await?;
        let transacted = transacted(&answer).map_err(senseless)?;
        self.follow_writes(transacted.held);
        Ok(transacted)
    }

    /// Sends it with ranges and sequences. It must have no reads and no `otherwise`.
    pub(crate) async fn send_extended(
        &self,
        extension: &TransactionExtension<'_>,
        deadline: Instant,
    ) -> Result<ExtendedReply, Error> {
        let answer = self.post(|request| proto::encode(&(request, extension)), deadline).await;
        let reply: ExtendedReply =
            proto::decode(&answer.map_err(explain_earlier_build)?).map_err(senseless)?;
        self.follow_writes(reply.held);
        Ok(reply)
    }

    async fn post(
        &self,
        encode: impl Fn(TransactionRequest<'_>) -> Vec<u8>,
        deadline: Instant,
    ) -> Result<Bytes, Error> {
        let places = self.conditions.iter().map(|(key, _)| key);
        let places = places.chain(self.then.iter().chain(&self.otherwise).map(ActionKind::key));
        places.map(|Key(space, _)| space).chain([&self.terms.space]).try_for_each(Space::check)?;
        let changes =
            self.then.iter().chain(&self.otherwise).any(|doing| !matches!(doing, ActionKind::Get(_)));
        let patience = self.core.shared.config.attempt_timeout;
        let twice = if changes { Twice::Harmful } else { Twice::Harmless(patience) };
        let request_id = self.core.shared.random.request_id();
        let path = self.terms.space.transaction_path();
        let message = |time| (path.clone(), Bytes::from(encode(self.request(time, request_id))));
        self.core.post_anywhere(message, deadline, twice, self.terms.trace()).await
    }

    /// Lets a following client read what the transaction wrote.
    fn follow_writes(&self, held: bool) {
        if let Some(following) = &self.terms.following {
            let done = if held { &self.then } else { &self.otherwise };
            let written =
                done.iter().filter(|doing| !matches!(doing, ActionKind::Get(_))).map(ActionKind::key);
            following.transacted(written.map(|Key(_, key)| self.core.shard_of(key)));
        }
    }

    fn request(&self, left: Duration, request_id: u128) -> TransactionRequest<'_> {
        TransactionRequest {
            deadline_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
            request_id,
            leases: self.leases.clone(),
            conditions: self.conditions.iter().map(condition).collect(),
            then: self.then.iter().map(ActionKind::wire).collect(),
            otherwise: self.otherwise.iter().map(ActionKind::wire).collect(),
        }
    }
}

fn condition((key, wanted): &(Key, Wanted)) -> Condition<'_> {
    let test = match wanted {
        Wanted::Is(expect) => Test::Is(*expect),
        Wanted::Holds(value) => Test::Holds(value),
    };
    Condition { place: key.wire(), test }
}

fn transacted(body: &[u8]) -> Result<Transacted, String> {
    let TransactionReply { held, results } = proto::decode(body).map_err(|error| error.to_string())?;
    let value = |found: proto::Found<'_>| Value {
        bytes: owned(found.value),
        version: found.version,
        revision: found.revision,
    };
    Ok(Transacted { held, results: results.into_iter().map(|found| found.map(value)).collect() })
}

impl Key {
    pub(crate) fn wire(&self) -> Place<'_> {
        Place { space: Some(self.0.name()), key: &self.1 }
    }
}

impl ActionKind {
    fn key(&self) -> &Key {
        match self {
            Self::Get(key) | Self::Put(key, ..) | Self::Delete(key) => key,
        }
    }

    fn wire(&self) -> Action<'_> {
        match self {
            Self::Get(key) => Action::Get(key.wire()),
            Self::Put(key, value, stay) => Action::Put(key.wire(), value, *stay),
            Self::Delete(key) => Action::Delete(key.wire()),
        }
    }
}

/// A TTL within the bounds that nodes accept.
pub(crate) fn stay_for(ttl: Duration) -> Stay {
    Stay::For(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).clamp(1, LEASE_TTL_MS_MAX))
}

/// Explains how a node refuses a message whose extension its build does not know.
fn explain_earlier_build(error: Error) -> Error {
    match error {
        Error::Rejected { code: code @ Code::BadRequest, message } if message.ends_with("stray bytes") => {
            let why = "a node's build has no scans or sequences in transactions: upgrade all nodes, then run `flotilla upgrade finish`";
            Error::rejected(code, why)
        }
        other => other,
    }
}
