//! Transactions that rely on scans and sequences, as the front end asks for them. See [`proto::TransactionExtension`].

use super::{KeyPlace, Transaction};
use bytes::Bytes;
use proto::{Place, RangeDigest, ShardId, TransactionExtension, TransactionRequest};

/// A transaction without reads and without `otherwise`, and what it relies on beside single keys.
#[derive(Clone, Debug)]
pub struct ExtendedTransaction<S = Option<String>> {
    pub(crate) transaction: Transaction<S>,
    pub(crate) ranges: Vec<ScannedRange<S>>,
    pub(crate) claims: Vec<NumberClaim<S>>,
    /// The prefixes of the sequences whose positions the reply reports.
    pub(crate) sequences: Vec<KeyPlace<S>>,
}

/// See [`proto::RangeCondition`].
#[derive(Clone, Debug)]
pub(crate) struct ScannedRange<S> {
    pub(crate) prefix: KeyPlace<S>,
    pub(crate) start: Bytes,
    pub(crate) last: Option<Bytes>,
    pub(crate) digests: Vec<(ShardId, RangeDigest)>,
}

/// See [`proto::SequenceClaim`].
#[derive(Clone, Debug)]
pub(crate) struct NumberClaim<S> {
    pub(crate) prefix: KeyPlace<S>,
    pub(crate) last: u64,
    pub(crate) taken: u64,
}

impl ExtendedTransaction {
    /// Like [`Transaction::read`], for a message with an extension; `None` for any other message.
    pub fn read(message: &Bytes, time_ms_max: u64) -> Option<Self> {
        let (request, extension): (TransactionRequest<'_>, TransactionExtension<'_>) =
            proto::decode(message).ok()?;
        let place = |place: Place<'_>| KeyPlace {
            space: place.space.map(str::to_owned),
            key: message.slice_ref(place.key),
        };
        let ranges = extension.ranges.into_iter().map(|range| ScannedRange {
            prefix: place(range.prefix),
            start: message.slice_ref(range.start),
            last: range.last.map(|last| message.slice_ref(last)),
            digests: range.digests,
        });
        let claims = extension.claims.into_iter();
        let claims = claims.map(|claim| NumberClaim {
            prefix: place(claim.prefix),
            last: claim.last,
            taken: claim.taken,
        });
        Some(Self {
            transaction: Transaction::sharing(message, &request, time_ms_max),
            ranges: ranges.collect(),
            claims: claims.collect(),
            sequences: extension.sequences.into_iter().map(place).collect(),
        })
    }
}

impl<S> ExtendedTransaction<S> {
    /// The spaces of its keys, ranges and sequences.
    pub fn spaces(&self) -> impl Iterator<Item = &S> {
        let ranges = self.ranges.iter().map(|range| &range.prefix);
        let prefixes = ranges.chain(self.claims.iter().map(|claim| &claim.prefix)).chain(&self.sequences);
        self.transaction.spaces().chain(prefixes.map(|prefix| &prefix.space))
    }

    /// The same with its spaces mapped by `space`.
    pub(crate) fn within<T>(self, space: impl Fn(S) -> T) -> ExtendedTransaction<T> {
        let ranges = self.ranges.into_iter().map(|ScannedRange { prefix, start, last, digests }| {
            ScannedRange { prefix: prefix.within(&space), start, last, digests }
        });
        let claims = self.claims.into_iter();
        let claims = claims.map(|NumberClaim { prefix, last, taken }| NumberClaim {
            prefix: prefix.within(&space),
            last,
            taken,
        });
        ExtendedTransaction {
            ranges: ranges.collect(),
            claims: claims.collect(),
            sequences: self.sequences.into_iter().map(|prefix| prefix.within(&space)).collect(),
            transaction: self.transaction.within(&space),
        }
    }
}
