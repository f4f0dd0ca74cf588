//! Decides, without I/O, which records survive one pass of compaction.
//!
//! A record is removed only for a reason that stays true: it is aborted, a later committed record has its key, it is an expired
//! tombstone, or it is below the partition's start. A pass that was paused therefore removes nothing that is still needed.

use crate::state::AbortedTransactionRecord;
use bytes::{Bytes, BytesMut};
use common::btree::CollectBTree;
use record_batch::{BatchError, ExpansionLimit, RecordBatch};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

/// The state of one pass. It first [indexes](Self::index) the dirty batches, and then [filters](Self::filter) all, oldest first.
pub(crate) struct CompactionFilter {
    /// From the partition's start to the end of the last batch that is indexed or was compacted before.
    offsets: Range<u64>,
    /// The first offsets of aborted transactions, by producer id and marker offset.
    aborts: BTreeMap<(i64, u64), u64>,
    /// The last offset of each key. A digest of 128 bits stands for the key, so that long keys cost no more memory.
    latest_offsets: HashMap<[u64; 2], u64>,
    /// Its secret keeps producers from choosing keys with equal digests.
    hasher: RandomState,
    keys_max: usize,
    /// Tombstones whose horizon is at most this time are removed.
    expired_ms: i64,
    /// The earliest horizon that has not expired, among the batches that were kept.
    pub(crate) next_horizon_ms: Option<i64>,
    /// Where the first entry begins that the pass has left out. It may have older records of later tombstones' keys.
    damaged_offset: u64,
    /// A step that fails at this limit can be repeated with a higher one.
    pub(crate) expansion: ExpansionLimit,
}

/// What is left of an entry's batches.
pub(crate) struct FilteredBatches {
    pub(crate) batches: Vec<RecordBatch>,
    pub(crate) has_changed: bool,
}

impl CompactionFilter {
    /// `clean` are the offsets that earlier passes have compacted. `aborts` must have been read before any batch: if a record
    /// is missing from them, its transaction's batches were removed before.
    pub(crate) fn new(
        clean: Range<u64>,
        aborts: &[AbortedTransactionRecord],
        keys_max: usize,
        expired_ms: i64,
    ) -> Self {
        let by_marker =
            |abort: &AbortedTransactionRecord| ((abort.producer_id, abort.marker_offset), abort.first_offset);
        Self {
            offsets: clean,
            aborts: aborts.iter().map(by_marker).collect_map(),
            latest_offsets: HashMap::new(),
            hasher: RandomState::new(),
            keys_max,
            expired_ms,
            next_horizon_ms: None,
            damaged_offset: u64::MAX,
            expansion: ExpansionLimit::default(),
        }
    }

    /// The pass changes nothing from this offset on.
    pub(crate) fn end_offset(&self) -> u64 {
        self.offsets.end
    }

    /// Whether the index takes no further batch. The last one may have exceeded the limit.
    pub(crate) fn is_full(&self) -> bool {
        self.latest_offsets.len() >= self.keys_max
    }

    /// Notes that an entry from `base_offset` on is left out. Tombstones from there on get no horizon.
    pub(crate) fn note_damage(&mut self, base_offset: u64) {
        self.damaged_offset = self.damaged_offset.min(base_offset);
    }

    /// Extends the pass to `end_offset` without indexing anything.
    pub(crate) fn skip_to(&mut self, end_offset: u64) {
        self.offsets.end = self.offsets.end.max(end_offset);
    }

    /// Extends the pass over the next batches, as far as they end by `limit` and the index has room.
    pub(crate) fn index(&mut self, batches: &[RecordBatch], limit: u64) -> Result<(), BatchError> {
        for batch in batches {
            if batch.end_offset() > limit || self.is_full() {
                break;
            }
            if batch.end_offset() <= self.offsets.end {
                continue;
            }
            if !batch.is_control() && !self.is_aborted(batch) {
                batch.decode_within(self.expansion)?.for_each_summary(|record| {
                    if let Some(key) = record.key {
                        self.latest_offsets.insert(self.digest(key), record.offset);
                    }
                })?;
            }
            self.offsets.end = batch.end_offset();
        }
        Ok(())
    }

    /// Removes what is obsolete. Tombstones that no pass has reached before get the horizon `horizon_ms`.
    pub(crate) fn filter(
        &mut self,
        batches: &[RecordBatch],
        horizon_ms: i64,
    ) -> Result<FilteredBatches, BatchError> {
        // The copy lets go of the memory that the removed batches share with the others.
        let (mut copy, mut has_changed) = (BytesMut::new(), false);
        for batch in batches {
            let kept = self.filter_batch(batch, horizon_ms)?;
            has_changed |= kept.as_ref().is_none_or(|kept| kept.as_bytes() != batch.as_bytes());
            if let Some(kept) = kept {
                let pending_ms = kept.delete_horizon_ms().filter(|horizon_ms| *horizon_ms > self.expired_ms);
                self.next_horizon_ms = self.next_horizon_ms.into_iter().chain(pending_ms).min();
                copy.extend_from_slice(kept.as_bytes());
            }
        }
        Ok(FilteredBatches {
            batches: RecordBatch::split(Bytes::from(copy)).collect::<Result<_, _>>()?,
            has_changed,
        })
    }

    fn filter_batch(&self, batch: &RecordBatch, horizon_ms: i64) -> Result<Option<RecordBatch>, BatchError> {
        // Kafka's consumers advance only by the batches that they receive. Without the last one, they might never reach the end.
        let is_last = batch.end_offset() == self.offsets.end;
        if batch.end_offset() <= self.offsets.start {
            return Ok(None);
        }
        if batch.end_offset() > self.offsets.end {
            return Ok(Some(batch.clone()));
        }
        if batch.is_control() {
            // A consumer that is told of an aborted transaction skips its producer's records up to the marker. So the marker
            // stays as long as the transaction's record does. No reader needs a commit marker below the last stable offset.
            return Ok((is_last || self.is_aborted(batch)).then(|| batch.clone()));
        }
        if self.is_aborted(batch) {
            return Ok(is_last.then(|| batch.clone()));
        }
        let has_expired =
            !is_last && batch.delete_horizon_ms().is_some_and(|horizon_ms| horizon_ms <= self.expired_ms);
        let decoded = batch.decode_within(self.expansion)?;
        decoded.retain((batch.base_offset() < self.damaged_offset).then_some(horizon_ms), |record| {
            // A record without a key is from before the topic was compacted. Nothing supersedes it.
            let Some(key) = record.key else { return true };
            let is_latest =
                self.latest_offsets.get(&self.digest(key)).is_none_or(|latest| *latest <= record.offset);
            is_latest && !(record.is_tombstone && has_expired)
        })
    }

    /// Whether `batch` is part of an aborted transaction, or its marker.
    fn is_aborted(&self, batch: &RecordBatch) -> bool {
        let Some(producer) = batch.producer().filter(|_| batch.is_transactional()) else { return false };
        let mut later = self.aborts.range((producer.id, batch.base_offset())..=(producer.id, u64::MAX));
        later.next().is_some_and(|(_, first_offset)| *first_offset <= batch.base_offset())
    }

    fn digest(&self, key: &[u8]) -> [u64; 2] {
        [0u8, 1].map(|half| self.hasher.hash_one((half, key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use record_batch::{Producer, Record};

    const PRODUCER: Producer = Producer { id: 7, epoch: 0 };
    const ABORT: AbortedTransactionRecord =
        AbortedTransactionRecord { producer_id: 7, first_offset: 1, marker_offset: 2, stable_offset: 3 };

    /// Words are batches and letters are keys. A capital is a tombstone, and `_` has no key. A batch that begins with `*` is
    /// transactional, and `!` is a marker.
    fn log(text: &str) -> Vec<RecordBatch> {
        let record = |letter: char| Record {
            key: (letter != '_').then(|| letter.to_ascii_lowercase().to_string().into()),
            value: (!letter.is_uppercase()).then(Bytes::new),
            ..Record::default()
        };
        let (mut stored, mut offset) = (BytesMut::new(), 0);
        for word in text.split(' ') {
            let plain =
                RecordBatch::encode(&Vec::from_iter(word.trim_start_matches('*').chars().map(record)));
            let batch = match word {
                "!" => RecordBatch::marker(PRODUCER, false, 0),
                _ if word.starts_with('*') => plain.with_producer(PRODUCER, 0, true),
                _ => plain,
            };
            batch.write_at(offset, &mut stored);
            offset += batch.offset_count();
        }
        RecordBatch::split(stored.freeze()).map(Result::unwrap).collect()
    }

    fn pass(filter: &mut CompactionFilter, batches: &[RecordBatch], limit: u64) -> Vec<RecordBatch> {
        filter.index(batches, limit).unwrap();
        filter.filter(batches, filter.expired_ms + 100).unwrap().batches
    }

    fn offsets(batches: &[RecordBatch]) -> Vec<u64> {
        batches.iter().flat_map(|batch| batch.records().unwrap()).map(|(offset, _)| offset).collect()
    }

    #[test]
    fn the_last_record_of_each_key_below_the_limit_stays() {
        let kept = pass(&mut CompactionFilter::new(0..0, &[], 100, 0), &log("ab_ a cac bb"), 7);
        assert_eq!(offsets(&kept), [1, 2, 5, 6, 7, 8]);
    }

    #[test]
    fn an_aborted_record_never_wins_and_its_marker_goes_after_its_index_key() {
        let kept = pass(&mut CompactionFilter::new(0..0, &[ABORT], 100, 0), &log("a *a ! *b ! *c !"), 7);
        assert_eq!(offsets(&kept), [0, 2, 3, 5, 6]);
        assert_eq!(offsets(&pass(&mut CompactionFilter::new(0..7, &[], 100, 0), &kept, 7)), [0, 3, 5, 6]);
    }

    #[test]
    fn a_tombstone_stays_until_its_horizon_and_the_last_batch_for_ever() {
        let mut batches = log("ab A B");
        for (now_ms, expected, next_ms) in
            [(0, &[2, 3][..], Some(100)), (99, &[2, 3], Some(100)), (100, &[3], None)]
        {
            let mut filter = CompactionFilter::new(0..0, &[], 100, now_ms);
            batches = pass(&mut filter, &batches, 4);
            assert_eq!((&offsets(&batches)[..], filter.next_horizon_ms), (expected, next_ms));
        }
    }

    #[test]
    fn too_many_keys_take_several_passes() {
        let (mut batches, mut ends) = (log("ab cd a b ce a"), vec![0]);
        while let Some(&clean_offset @ ..9) = ends.last() {
            let mut filter = CompactionFilter::new(0..clean_offset, &[], 2, 0);
            batches = pass(&mut filter, &batches, 9);
            ends.push(filter.end_offset());
        }
        assert_eq!((ends, offsets(&batches)), (vec![0, 2, 4, 6, 8, 9], vec![3, 5, 6, 7, 8]));
    }
}
