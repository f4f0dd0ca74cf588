//! Transactions as owned values. Clones share the bytes of keys and values.

use super::{KeyAccess, Need};
use crate::{
    Action, Code, Error, Expect, Found, LeaseId, Place, RangeDigest, Revision, Right, ShardId, Stay, Test,
    TransactionExtension, TransactionReply, TransactionRequest, Version, decode, encode,
};
use bytes::Bytes;

/// A key with its space. Callers name the space if it differs from the request's; nodes use its id internally.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPlace<S = Option<String>> {
    /// The space.
    pub space: S,
    /// The key.
    pub key: Bytes,
}

/// A condition on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyTest {
    /// It exists or not, or is at a version.
    Is(Expect),
    /// It has this value.
    Holds(Bytes),
}

/// One action of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction<S = Option<String>> {
    /// Reads a value, as it was before the transaction.
    Get(KeyPlace<S>),
    /// Creates or replaces a value and sets the key's expiry.
    Put(KeyPlace<S>, Bytes, Stay),
    /// Removes a key, where it exists.
    Delete(KeyPlace<S>),
}

/// If all conditions hold, the node atomically executes `then`, else `otherwise`.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    /// Leases that must be alive for anything to be done.
    pub leases: Vec<LeaseId>,
    /// The conditions.
    pub conditions: Vec<(KeyPlace, KeyTest)>,
    /// The actions to execute if all conditions hold. No key is changed twice.
    pub then: Vec<KeyAction>,
    /// The actions to execute if a condition fails. No key is changed twice.
    pub otherwise: Vec<KeyAction>,
    /// The scans and sequences that it relies on. With these it has no reads and no `otherwise`.
    pub reliance: Option<Box<TransactionReliance>>,
    /// Whether the higher size limits for the services in a node apply. It is never sent.
    pub is_bulk: bool,
}

/// What a transaction relies on beside single keys. See [`TransactionExtension`].
#[derive(Clone, Debug, Default)]
pub struct TransactionReliance {
    /// Ranges that must be as the client scanned them.
    pub ranges: Vec<ScannedRange>,
    /// Numbers that the transaction takes.
    pub claims: Vec<NumberClaim>,
    /// The prefixes of the sequences whose positions the reply reports.
    pub sequences: Vec<KeyPlace>,
}

/// See [`RangeCondition`](crate::RangeCondition).
#[derive(Clone, Debug)]
pub struct ScannedRange<S = Option<String>> {
    /// The space, and the prefix of the keys.
    pub prefix: KeyPlace<S>,
    /// The lower bound, inclusive.
    pub start: Bytes,
    /// The upper bound, inclusive; `None` for the end of the prefix.
    pub last: Option<Bytes>,
    /// What the scan found in each shard.
    pub digests: Vec<(ShardId, RangeDigest)>,
}

/// See [`SequenceClaim`](crate::SequenceClaim).
#[derive(Clone, Debug)]
pub struct NumberClaim<S = Option<String>> {
    /// The space, and the prefix of the sequence.
    pub prefix: KeyPlace<S>,
    /// The last number, as the client read it.
    pub last: u64,
    /// The highest number that the transaction takes; above `last`.
    pub taken: u64,
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transacted {
    /// Whether all conditions held.
    pub held: bool,
    /// The value that each executed action read, in order.
    pub results: Vec<Option<KeyFound>>,
}

/// The value read from a key.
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
    /// Encodes the reply to the client.
    pub fn message(&self) -> Vec<u8> {
        let results = self.results.iter().map(|read| read.as_ref().map(KeyFound::wire)).collect();
        encode(&TransactionReply { held: self.held, results })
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

    /// The same with its space mapped by `space`.
    pub fn within<T>(self, space: &impl Fn(S) -> T) -> KeyAction<T> {
        match self {
            Self::Get(place) => KeyAction::Get(place.within(space)),
            Self::Put(place, value, stay) => KeyAction::Put(place.within(space), value, stay),
            Self::Delete(place) => KeyAction::Delete(place.within(space)),
        }
    }
}

impl<S> KeyPlace<S> {
    /// The same with its space mapped by `space`.
    pub fn within<T>(self, space: &impl Fn(S) -> T) -> KeyPlace<T> {
        KeyPlace { space: space(self.space), key: self.key }
    }
}

impl Transaction {
    /// Decodes a client's message, whose memory the transaction shares. Also returns its time left in ms and its request id.
    ///
    /// # Errors
    /// `bad_request` if it is no [`TransactionRequest`], with or without a [`TransactionExtension`].
    pub fn decode(message: &Bytes) -> Result<(Self, u32, u128), Error> {
        let (request, extension): (TransactionRequest<'_>, _) = match decode(message) {
            Ok(request) => (request, None),
            Err(error) => match decode::<(_, TransactionExtension<'_>)>(message) {
                Ok((request, extension)) => (request, Some(extension)),
                Err(_) => return Err(Error::new(Code::BadRequest, format!("transaction is none: {error}"))),
            },
        };
        let place = |place| KeyPlace::sharing(message, place);
        let test = |test| match test {
            Test::Is(expect) => KeyTest::Is(expect),
            Test::Holds(value) => KeyTest::Holds(message.slice_ref(value)),
        };
        let action = |action| match action {
            Action::Get(of) => KeyAction::Get(place(of)),
            Action::Put(of, value, stay) => KeyAction::Put(place(of), message.slice_ref(value), stay),
            Action::Delete(of) => KeyAction::Delete(place(of)),
        };
        let transaction = Self {
            leases: request.leases,
            conditions: request.conditions.iter().map(|it| (place(it.place), test(it.test))).collect(),
            then: request.then.into_iter().map(action).collect(),
            otherwise: request.otherwise.into_iter().map(action).collect(),
            reliance: extension.map(|extension| TransactionReliance::sharing(message, extension).into()),
            is_bulk: false,
        };
        Ok((transaction, request.deadline_ms, request.request_id))
    }

    /// The keys and prefixes that the transaction touches.
    pub fn places(&self) -> impl Iterator<Item = &KeyPlace> {
        let conditions = self.conditions.iter().map(|(place, _)| place);
        let actions = self.then.iter().chain(&self.otherwise).map(KeyAction::place);
        let prefixes = self.reliance.iter().flat_map(|reliance| {
            let ranges = reliance.ranges.iter().map(|range| &range.prefix);
            ranges.chain(reliance.claims.iter().map(|claim| &claim.prefix)).chain(&reliance.sequences)
        });
        conditions.chain(actions).chain(prefixes)
    }

    /// The permissions that it needs when it is sent to `space`.
    pub(super) fn needs<'a>(&'a self, space: &'a str) -> impl Iterator<Item = Need<'a>> {
        let key =
            move |place: &'a KeyPlace| KeyAccess::key(place.space.as_deref().unwrap_or(space), &place.key);
        let prefix = move |place| KeyAccess { is_prefix: true, ..key(place) };
        let conditions = self.conditions.iter().map(move |(place, _)| key(place).read());
        let actions = self.then.iter().chain(&self.otherwise).map(move |action| match action {
            KeyAction::Get(place) => key(place).read(),
            KeyAction::Put(place, _, stay) => key(place).write("put", *stay),
            KeyAction::Delete(place) => key(place).write("delete", Stay::Forever),
        });
        let prefixes = self.reliance.iter().flat_map(move |reliance| {
            let ranges = reliance.ranges.iter().map(move |range| prefix(&range.prefix).read());
            let claims =
                reliance.claims.iter().map(move |it| prefix(&it.prefix).write("put next", Stay::Forever));
            // Only a writer learns the position of a sequence, though reading it changes nothing.
            let position = move |place| Need::Keys(KeyAccess { right: Right::Write, ..prefix(place) });
            ranges.chain(claims).chain(reliance.sequences.iter().map(position))
        });
        conditions.chain(actions).chain(prefixes)
    }
}

impl KeyPlace {
    fn sharing(message: &Bytes, place: Place<'_>) -> Self {
        Self { space: place.space.map(str::to_owned), key: message.slice_ref(place.key) }
    }
}

impl TransactionReliance {
    fn sharing(message: &Bytes, extension: TransactionExtension<'_>) -> Self {
        let place = |place| KeyPlace::sharing(message, place);
        let ranges = extension.ranges.into_iter().map(|range| ScannedRange {
            prefix: place(range.prefix),
            start: message.slice_ref(range.start),
            last: range.last.map(|last| message.slice_ref(last)),
            digests: range.digests,
        });
        let claims = extension.claims.iter();
        let claims =
            claims.map(|it| NumberClaim { prefix: place(it.prefix), last: it.last, taken: it.taken });
        let sequences = extension.sequences.into_iter().map(place).collect();
        Self { ranges: ranges.collect(), claims: claims.collect(), sequences }
    }
}
