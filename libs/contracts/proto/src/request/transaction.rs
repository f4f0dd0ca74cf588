//! Transactions as owned values. Clones share the bytes of keys and values.

use super::{KeyAccessTarget, RequiredPermission};
use crate::{
    Code, ConditionPredicate, Error, KeyExpiry, LeaseId, QualifiedKeyRef, RangeAndSequenceDependenciesRef,
    RangeDigest, Revision, Right, ShardId, TransactionAction, TransactionReadValue, TransactionRequest,
    TransactionResultRef, Version, WritePrecondition, decode, encode, shard_of, shard_of_prefix,
};
use bytes::Bytes;

/// A key with its space. Callers name the space if it differs from the request's; nodes use its id internally.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QualifiedKey<S = Option<String>> {
    /// The space.
    pub space: S,
    /// The key.
    pub key: Bytes,
}

/// A condition on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyCondition {
    /// It exists or not, or is at a version.
    Is(WritePrecondition),
    /// It has this value.
    Holds(Bytes),
}

/// One action of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction<S = Option<String>> {
    /// Reads a value, as it was before the transaction.
    Get(QualifiedKey<S>),
    /// Creates or replaces a value and sets the key's expiry.
    Put(QualifiedKey<S>, Bytes, KeyExpiry),
    /// Removes a key if it exists.
    Delete(QualifiedKey<S>),
}

/// If all conditions hold, the node atomically executes `then`, else `otherwise`.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    /// Leases that must be alive for anything to be done.
    pub leases: Vec<LeaseId>,
    /// The conditions.
    pub conditions: Vec<(QualifiedKey, KeyCondition)>,
    /// The actions to execute if all conditions hold. No key is changed twice.
    pub then: Vec<KeyAction>,
    /// The actions to execute if a condition fails. No key is changed twice.
    pub otherwise: Vec<KeyAction>,
    /// The scans and sequences that it relies on. With these it has no reads and no `otherwise`.
    pub reliance: Option<Box<RangeAndSequenceDependencies>>,
    /// Whether the higher size limits for the services in a node apply. It is never sent.
    pub is_bulk: bool,
    /// Whether a conflict fails it at once with `contended`, because others in its batch wait for the reply. It is never sent.
    pub is_batched: bool,
}

/// A transaction's dependencies other than single keys. See [`RangeAndSequenceDependenciesRef`].
#[derive(Clone, Debug, Default)]
pub struct RangeAndSequenceDependencies {
    /// Ranges that must be as the client scanned them.
    pub ranges: Vec<ScannedRangeCondition>,
    /// Numbers that the transaction takes.
    pub claims: Vec<SequenceNumberClaim>,
    /// The prefixes of the sequences whose positions the reply reports.
    pub sequences: Vec<QualifiedKey>,
}

/// See [`RangeCondition`](crate::RangeCondition).
#[derive(Clone, Debug)]
pub struct ScannedRangeCondition<S = Option<String>> {
    /// The space, and the prefix of the keys.
    pub prefix: QualifiedKey<S>,
    /// The lower bound, inclusive.
    pub start: Bytes,
    /// The upper bound, inclusive; `None` for the end of the prefix.
    pub last: Option<Bytes>,
    /// The digest of the scan's result in each shard.
    pub digests: Vec<(ShardId, RangeDigest)>,
}

/// See [`ConditionalSequenceAdvance`](crate::ConditionalSequenceAdvance).
#[derive(Clone, Debug)]
pub struct SequenceNumberClaim<S = Option<String>> {
    /// The space, and the prefix of the sequence.
    pub prefix: QualifiedKey<S>,
    /// The last number, as the client read it.
    pub last: u64,
    /// The highest number that the transaction takes; above `last`.
    pub taken: u64,
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionResult {
    /// Whether all conditions held.
    pub held: bool,
    /// The value that each executed action read, in order.
    pub results: Vec<Option<KeyReadResult>>,
}

/// The value read from a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyReadResult {
    /// The bytes.
    pub value: Bytes,
    /// The key's version.
    pub version: Version,
    /// The shard's revision at the key's last change.
    pub revision: Revision,
}

impl TransactionResult {
    /// Encodes the reply to the client.
    pub fn encode_reply(&self) -> Vec<u8> {
        let results = self.results.iter().map(|read| read.as_ref().map(KeyReadResult::to_wire)).collect();
        encode(&TransactionResultRef { held: self.held, results })
    }
}

impl KeyReadResult {
    fn to_wire(&self) -> TransactionReadValue<'_> {
        TransactionReadValue { value: &self.value, version: self.version, revision: self.revision }
    }
}

impl<S> KeyAction<S> {
    /// The key that it concerns.
    pub fn qualified_key(&self) -> &QualifiedKey<S> {
        match self {
            Self::Get(place) | Self::Put(place, ..) | Self::Delete(place) => place,
        }
    }

    /// The same with its space mapped by `space`.
    pub fn map_space<T>(self, space: &impl Fn(S) -> T) -> KeyAction<T> {
        match self {
            Self::Get(place) => KeyAction::Get(place.map_space(space)),
            Self::Put(place, value, stay) => KeyAction::Put(place.map_space(space), value, stay),
            Self::Delete(place) => KeyAction::Delete(place.map_space(space)),
        }
    }
}

impl<S> QualifiedKey<S> {
    /// The same with its space mapped by `space`.
    pub fn map_space<T>(self, space: &impl Fn(S) -> T) -> QualifiedKey<T> {
        QualifiedKey { space: space(self.space), key: self.key }
    }
}

impl Transaction {
    /// Decodes a client's message, whose memory the transaction shares. Also returns its time left in ms and its request id.
    ///
    /// # Errors
    /// `bad_request` if it is no [`TransactionRequest`], with or without a [`RangeAndSequenceDependenciesRef`].
    pub fn decode(message: &Bytes) -> Result<(Self, u32, u128), Error> {
        let (request, extension): (TransactionRequest<'_>, _) = match decode(message) {
            Ok(request) => (request, None),
            Err(error) => match decode::<(_, RangeAndSequenceDependenciesRef<'_>)>(message) {
                Ok((request, extension)) => (request, Some(extension)),
                Err(_) => return Err(Error::new(Code::BadRequest, format!("transaction is none: {error}"))),
            },
        };
        let place = |place| QualifiedKey::from_wire(message, place);
        let test = |test| match test {
            ConditionPredicate::Is(expect) => KeyCondition::Is(expect),
            ConditionPredicate::Holds(value) => KeyCondition::Holds(message.slice_ref(value)),
        };
        let action = |action| match action {
            TransactionAction::Get(of) => KeyAction::Get(place(of)),
            TransactionAction::Put(of, value, stay) => {
                KeyAction::Put(place(of), message.slice_ref(value), stay)
            }
            TransactionAction::Delete(of) => KeyAction::Delete(place(of)),
        };
        let transaction = Self {
            leases: request.leases,
            conditions: request.conditions.iter().map(|it| (place(it.place), test(it.test))).collect(),
            then: request.then.into_iter().map(action).collect(),
            otherwise: request.otherwise.into_iter().map(action).collect(),
            reliance: extension
                .map(|extension| RangeAndSequenceDependencies::from_wire(message, extension).into()),
            is_bulk: false,
            is_batched: false,
        };
        Ok((transaction, request.deadline_ms, request.request_id))
    }

    /// The keys and prefixes that the transaction touches.
    pub fn qualified_keys(&self) -> impl Iterator<Item = &QualifiedKey> {
        let conditions = self.conditions.iter().map(|(place, _)| place);
        let actions = self.then.iter().chain(&self.otherwise).map(KeyAction::qualified_key);
        let prefixes = self.reliance.iter().flat_map(|reliance| {
            let ranges = reliance.ranges.iter().map(|range| &range.prefix);
            ranges.chain(reliance.claims.iter().map(|claim| &claim.prefix)).chain(&reliance.sequences)
        });
        conditions.chain(actions).chain(prefixes)
    }

    /// The shard that keeps the transaction's receipt, in a cluster of `shards`: the highest that takes part if its conditions
    /// hold, which decides it anyway. A retry must find the same shard on every build.
    pub fn receipt_shard(&self, shards: u32) -> ShardId {
        let mut highest = self.leases.iter().map(|lease| lease.shard()).max().unwrap_or_default();
        let mut include = |shard: ShardId| highest = highest.max(shard);
        self.conditions.iter().for_each(|(place, _)| include(shard_of(&place.key, shards)));
        for action in &self.then {
            include(shard_of(&action.qualified_key().key, shards));
            if let KeyAction::Put(_, _, KeyExpiry::WithLease(lease)) = action {
                include(lease.shard());
            }
        }
        let last = ShardId(shards - 1);
        if let Some(reliance) = &self.reliance {
            reliance.claims.iter().for_each(|claim| include(shard_of(&claim.prefix.key, shards)));
            for range in &reliance.ranges {
                include(shard_of_prefix(&range.prefix.key, shards).unwrap_or(last));
            }
        }
        highest.min(last)
    }

    /// The permissions that it needs when it is sent to `space`.
    pub(super) fn required_permissions<'a>(
        &'a self,
        space: &'a str,
    ) -> impl Iterator<Item = RequiredPermission<'a>> {
        let key = move |place: &'a QualifiedKey| {
            KeyAccessTarget::for_key(place.space.as_deref().unwrap_or(space), &place.key)
        };
        let prefix = move |place| KeyAccessTarget { is_prefix: true, ..key(place) };
        let conditions = self.conditions.iter().map(move |(place, _)| key(place).into_permission());
        let actions = self.then.iter().chain(&self.otherwise).map(move |action| match action {
            KeyAction::Get(place) => key(place).into_permission(),
            KeyAction::Put(place, _, stay) => key(place).to_write_permission("put", *stay),
            KeyAction::Delete(place) => key(place).to_write_permission("delete", KeyExpiry::Forever),
        });
        let prefixes = self.reliance.iter().flat_map(move |reliance| {
            let ranges = reliance.ranges.iter().map(move |range| prefix(&range.prefix).into_permission());
            let claims = reliance
                .claims
                .iter()
                .map(move |it| prefix(&it.prefix).to_write_permission("put next", KeyExpiry::Forever));
            // Only a writer learns the position of a sequence, though reading it changes nothing.
            let position = move |place| {
                RequiredPermission::Keys(KeyAccessTarget { right: Right::Write, ..prefix(place) })
            };
            ranges.chain(claims).chain(reliance.sequences.iter().map(position))
        });
        conditions.chain(actions).chain(prefixes)
    }
}

impl QualifiedKey {
    fn from_wire(message: &Bytes, place: QualifiedKeyRef<'_>) -> Self {
        Self { space: place.space.map(str::to_owned), key: message.slice_ref(place.key) }
    }
}

impl RangeAndSequenceDependencies {
    fn from_wire(message: &Bytes, extension: RangeAndSequenceDependenciesRef<'_>) -> Self {
        let place = |place| QualifiedKey::from_wire(message, place);
        let ranges = extension.ranges.into_iter().map(|range| ScannedRangeCondition {
            prefix: place(range.prefix),
            start: message.slice_ref(range.start),
            last: range.last.map(|last| message.slice_ref(last)),
            digests: range.digests,
        });
        let claims = extension.claims.iter();
        let claims =
            claims.map(|it| SequenceNumberClaim { prefix: place(it.prefix), last: it.last, taken: it.taken });
        let sequences = extension.sequences.into_iter().map(place).collect();
        Self { ranges: ranges.collect(), claims: claims.collect(), sequences }
    }
}
