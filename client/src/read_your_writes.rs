//! Read-your-writes: tracks a client's writes so that any replica that has applied them may serve its reads.
//!
//! A write's reply carries its shard revision, and a replica at that revision has the write. Transactions and sequence
//! writes are tracked without a revision, so only the leader is sure to have them until a later write to the same shard.

use crate::Error;
use crate::sync::lock_ignoring_poison;
use crate::wire::join_tokens;
use proto::{Code, Revision, ShardId, WriteToken};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// What a replica must have applied to serve a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadAfterWriteWatermark {
    /// This revision of the shard.
    Revision(Revision),
    /// This client's nth transaction.
    Transaction(u64),
}

/// The latest write of a client in each shard.
#[derive(Debug, Default)]
pub(crate) struct LatestWriteTracker(Mutex<WriteTrackerState>);

#[derive(Debug, Default)]
struct WriteTrackerState {
    marks: BTreeMap<ShardId, ReadAfterWriteWatermark>,
    transactions: u64,
}

impl LatestWriteTracker {
    /// A tracker that starts with the writes named by `tokens`.
    pub(crate) fn new(tokens: &str) -> Result<Self, Error> {
        let bad = || Error::rejected(Code::BadRequest, format!("invalid write tokens: {tokens:?}"));
        let mut marks = BTreeMap::new();
        for token in tokens.split(',').map(str::trim).filter(|token| !token.is_empty()) {
            let WriteToken { shard, revision } = token.parse().map_err(|_| bad())?;
            raise_watermark(&mut marks, (shard, revision));
        }
        Ok(Self(Mutex::new(WriteTrackerState { marks, transactions: 0 })))
    }

    pub(crate) fn watermark(&self, shard: ShardId) -> Option<ReadAfterWriteWatermark> {
        lock_ignoring_poison(&self.0).marks.get(&shard).copied()
    }

    /// Records a write at `revision`. `before` is the shard's mark when the write began, since the write may precede a
    /// transaction that finished meanwhile.
    pub(crate) fn record_write(
        &self,
        shard: ShardId,
        revision: Revision,
        before: Option<ReadAfterWriteWatermark>,
    ) {
        let marks = &mut lock_ignoring_poison(&self.0).marks;
        match marks.get(&shard) {
            Some(ReadAfterWriteWatermark::Transaction(_)) if marks.get(&shard) != before.as_ref() => {}
            Some(ReadAfterWriteWatermark::Transaction(_)) => {
                marks.insert(shard, ReadAfterWriteWatermark::Revision(revision));
            }
            _ => raise_watermark(marks, (shard, revision)),
        }
    }

    /// Records that a transaction or a sequence write has changed these shards.
    pub(crate) fn record_changed_shards(&self, shards: impl IntoIterator<Item = ShardId>) {
        let WriteTrackerState { marks, transactions } = &mut *lock_ignoring_poison(&self.0);
        *transactions += 1;
        marks.extend(
            shards.into_iter().map(|shard| (shard, ReadAfterWriteWatermark::Transaction(*transactions))),
        );
    }

    /// The tokens of all writes; `None` if a write has no token.
    pub(crate) fn encoded_write_tokens(&self) -> Option<String> {
        let token = |(&shard, &mark): (&ShardId, &ReadAfterWriteWatermark)| match mark {
            ReadAfterWriteWatermark::Revision(revision) => Some(WriteToken { shard, revision }),
            ReadAfterWriteWatermark::Transaction(_) => None,
        };
        let seen = lock_ignoring_poison(&self.0).marks.iter().map(token).collect::<Option<Vec<_>>>()?;
        Some(join_tokens(&seen))
    }
}

fn raise_watermark(
    marks: &mut BTreeMap<ShardId, ReadAfterWriteWatermark>,
    (shard, revision): (ShardId, Revision),
) {
    let mark = marks.entry(shard).or_insert(ReadAfterWriteWatermark::Revision(revision));
    if matches!(mark, ReadAfterWriteWatermark::Revision(known) if *known < revision) {
        *mark = ReadAfterWriteWatermark::Revision(revision);
    }
}

/// The latest of `tokens` for each shard, in the order of the shards.
pub(crate) fn latest_token_per_shard(tokens: impl Iterator<Item = WriteToken>) -> Vec<WriteToken> {
    let mut tokens: Vec<_> = tokens.collect();
    tokens.sort_unstable_by_key(|token| (token.shard, Reverse(token.revision)));
    tokens.dedup_by_key(|token| token.shard);
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(7);

    fn revision(number: u64) -> Option<ReadAfterWriteWatermark> {
        Some(ReadAfterWriteWatermark::Revision(Revision(number)))
    }

    /// The latest write of each shard counts, in whatever order writes are recorded, and its token is sent once.
    #[test]
    fn the_latest_write_counts() {
        let following = LatestWriteTracker::new("7-12, 3-5,7-9,").unwrap();
        assert_eq!((following.watermark(SHARD), following.watermark(ShardId(1))), (revision(12), None));
        following.record_write(SHARD, Revision(20), None);
        following.record_write(SHARD, Revision(15), None);
        assert_eq!(following.encoded_write_tokens().unwrap(), "3-5,7-20");
        let seen = ["7-2", "3-5", "7-1"].map(|token| token.parse().unwrap());
        assert_eq!(join_tokens(&latest_token_per_shard(seen.into_iter())), "3-5,7-2");
        assert_eq!(latest_token_per_shard(std::iter::empty()), []);
    }

    /// After a transaction, only a write that began later gives the revision that a replica must have applied.
    #[test]
    fn transactions_hide_revisions() {
        let following = LatestWriteTracker::default();
        let before = following.watermark(SHARD);
        following.record_changed_shards([SHARD]);
        following.record_write(SHARD, Revision(4), before);
        assert_eq!(
            (following.watermark(SHARD), following.encoded_write_tokens()),
            (Some(ReadAfterWriteWatermark::Transaction(1)), None)
        );
        let before = following.watermark(SHARD);
        following.record_changed_shards([SHARD]);
        following.record_write(SHARD, Revision(5), before);
        assert_eq!(following.watermark(SHARD), Some(ReadAfterWriteWatermark::Transaction(2)));
        following.record_write(SHARD, Revision(6), following.watermark(SHARD));
        assert_eq!(following.watermark(SHARD), revision(6));
    }

    /// The error for a malformed token names it.
    #[test]
    fn other_texts_are_refused() {
        for bad in ["7-", "7:1"] {
            assert!(LatestWriteTracker::new(bad).unwrap_err().to_string().contains(bad), "{bad}");
        }
    }
}
