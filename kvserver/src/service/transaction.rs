//! Transactions, as the front end asks for them.

use bytes::Bytes;
use proto::{
    Action, Code, Condition, Expect, Found, LeaseId, Place, Revision, Stay, Test, TransactionReply,
    TransactionRequest, Version,
};
use std::time::Duration;
use tokio::time::Instant;

/// The most leases that a transaction may rest on, conditions that it may have, and actions in each of its two lists.
pub const TRANSACTION_ACTIONS_MAX: usize = 1_024;

/// The same for [`Service::transact_bulk`](crate::Service::transact_bulk).
pub const BULK_ACTIONS_MAX: usize = 1 << 18;

/// The most bytes of keys and values in the actions of such a transaction, unless `batch_bytes_max` is higher.
pub const BULK_BYTES_MAX: usize = 24 << 20;

/// The highest number of a sequence: numbers have ten digits.
pub const SEQUENCE_NUMBER_MAX: u64 = 9_999_999_999;

/// Where a key is. Its space is named by callers, where it is not that of the call, and known by its id inside.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPlace<S = Option<String>> {
    /// The space.
    pub space: S,
    /// The key.
    pub key: Bytes,
}

/// What must hold of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyTest {
    /// It exists or not, or is at a version.
    Is(Expect),
    /// It has this value.
    Holds(Bytes),
}

/// One thing that a transaction does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction<S = Option<String>> {
    /// Reads a value, as it was before the transaction.
    Get(KeyPlace<S>),
    /// Replaces a value, or creates it, and says until when the key stays.
    Put(KeyPlace<S>, Bytes, Stay),
    /// Removes a key, where it exists.
    Delete(KeyPlace<S>),
}

/// A transaction to carry out: where all conditions hold, `then`, else `otherwise`, at one moment.
#[derive(Clone, Debug)]
pub struct Transaction<S = Option<String>> {
    /// Leases that must be alive for anything to be done.
    pub leases: Vec<LeaseId>,
    /// What must hold.
    pub conditions: Vec<(KeyPlace<S>, KeyTest)>,
    /// What to do where it does. No key is changed twice.
    pub then: Vec<KeyAction<S>>,
    /// What to do where it does not. No key is changed twice.
    pub otherwise: Vec<KeyAction<S>>,
    /// When to have answered.
    pub deadline: Instant,
    /// The id that goes through answers, logs and traces of every node that it touches.
    pub request_id: u128,
}

/// What is asked of leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseAsk {
    /// A new one.
    Grant {
        /// How long it lasts each time that it is kept alive.
        ttl_ms: u64,
        /// It is best in the shard of this key: a write of the key that rests on it costs no more than any other.
        near: Option<Bytes>,
    },
    /// That it has all its time again.
    KeepAlive(LeaseId),
    /// How much time it has left.
    Look(LeaseId),
    /// That it ends at once.
    Revoke(LeaseId),
}

/// What a write has to do with leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseTerms {
    /// It takes effect only while this one is alive.
    pub demands: Option<LeaseId>,
    /// Until when the key stays.
    pub stay: Stay,
}

/// What was written under the next number of a sequence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyNumbered {
    /// The whole key.
    pub key: Bytes,
    /// The number, from 1.
    pub number: u64,
    /// The shard's revision after the write.
    pub revision: Revision,
    /// The value's length, in bytes.
    pub length: u64,
}

/// What a transaction came to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transacted {
    /// Whether all conditions held.
    pub held: bool,
    /// For each action that was carried out, in their order, what it read.
    pub results: Vec<Option<KeyFound>>,
}

/// What was read of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFound {
    /// The bytes.
    pub value: Bytes,
    /// The key's version.
    pub version: Version,
    /// The shard's revision at the key's last change.
    pub revision: Revision,
}

impl Transacted {
    /// What a client is answered.
    pub fn message(&self) -> Vec<u8> {
        let results = self.results.iter().map(|read| read.as_ref().map(KeyFound::wire)).collect();
        proto::encode(&TransactionReply { held: self.held, results })
    }
}

impl KeyFound {
    fn wire(&self) -> Found<'_> {
        Found { value: &self.value, version: self.version, revision: self.revision }
    }
}

impl<S> KeyAction<S> {
    /// The key that it concerns.
    pub fn place(&self) -> &KeyPlace<S> {
        match self {
            Self::Get(place) | Self::Put(place, ..) | Self::Delete(place) => place,
        }
    }

    fn within<T>(self, space: &impl Fn(S) -> T) -> KeyAction<T> {
        match self {
            Self::Get(place) => KeyAction::Get(place.within(space)),
            Self::Put(place, value, stay) => KeyAction::Put(place.within(space), value, stay),
            Self::Delete(place) => KeyAction::Delete(place.within(space)),
        }
    }
}

impl<S> KeyPlace<S> {
    pub(super) fn within<T>(self, space: &impl Fn(S) -> T) -> KeyPlace<T> {
        KeyPlace { space: space(self.space), key: self.key }
    }
}

impl<S> Transaction<S> {
    /// The spaces of its keys.
    pub fn spaces(&self) -> impl Iterator<Item = &S> {
        let conditions = self.conditions.iter().map(|(place, _)| place);
        let actions = self.then.iter().chain(&self.otherwise).map(KeyAction::place);
        conditions.chain(actions).map(|place| &place.space)
    }

    /// The same with its spaces known as `space` knows them.
    pub fn within<T>(self, space: impl Fn(S) -> T) -> Transaction<T> {
        let conditions = self.conditions.into_iter().map(|(place, test)| (place.within(&space), test));
        let conditions = conditions.collect();
        let actions = |of: Vec<KeyAction<S>>| of.into_iter().map(|action| action.within(&space)).collect();
        let (then, otherwise) = (actions(self.then), actions(self.otherwise));
        let Self { leases, deadline, request_id, .. } = self;
        Transaction { leases, conditions, then, otherwise, deadline, request_id }
    }
}

impl Transaction {
    /// The transaction that a client's `message` asks for, to be answered within `time_ms_max` at most; it shares the memory of `message`.
    ///
    /// # Errors
    /// `bad_request` where it is none.
    pub fn read(message: &Bytes, time_ms_max: u64) -> Result<Self, proto::Error> {
        let request: TransactionRequest<'_> = proto::decode(message)
            .map_err(|error| proto::Error::new(Code::BadRequest, format!("transaction is none: {error}")))?;
        Ok(Self::sharing(message, &request, time_ms_max))
    }

    /// The transaction that `request` asks for, which borrows from `message`.
    pub(super) fn sharing(message: &Bytes, request: &TransactionRequest<'_>, time_ms_max: u64) -> Self {
        let deadline =
            Instant::now() + Duration::from_millis(u64::from(request.deadline_ms).min(time_ms_max));
        let place = |place: &Place<'_>| KeyPlace {
            space: place.space.map(str::to_owned),
            key: message.slice_ref(place.key),
        };
        let condition = |condition: &Condition<'_>| {
            let test = match condition.test {
                Test::Is(expect) => KeyTest::Is(expect),
                Test::Holds(value) => KeyTest::Holds(message.slice_ref(value)),
            };
            (place(&condition.place), test)
        };
        let action = |action: &Action<'_>| match action {
            Action::Get(of) => KeyAction::Get(place(of)),
            Action::Put(of, value, stay) => KeyAction::Put(place(of), message.slice_ref(value), *stay),
            Action::Delete(of) => KeyAction::Delete(place(of)),
        };
        Self {
            leases: request.leases.clone(),
            conditions: request.conditions.iter().map(condition).collect(),
            then: request.then.iter().map(action).collect(),
            otherwise: request.otherwise.iter().map(action).collect(),
            deadline,
            request_id: request.request_id,
        }
    }
}
