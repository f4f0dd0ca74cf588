//! What the clients of one partition have sent, been told and read, and the checks that relate them.
//!
//! Each record's timestamp is its serial number, which identifies even a tombstone.

use bytes::Bytes;
use common::btree::CollectBTree;
use service_partitions::{Partition, Record, RecordBatch};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

pub(super) struct PartitionHistory {
    pub(super) partition: Partition,
    log: RefCell<ModelLog>,
}

#[derive(Default)]
struct ModelLog {
    /// By serial number.
    sent: Vec<SentRecord>,
    /// The serial number at each offset that an acknowledgement or a read has shown.
    serials: BTreeMap<u64, usize>,
    /// The ranges that committed reads have covered, with the offsets that they returned.
    reads: Vec<(Range<u64>, BTreeSet<u64>)>,
}

struct SentRecord {
    record: Record,
    offset: Option<u64>,
    /// False while its transaction is open, and for good once that is aborted or the log has refused the record.
    is_visible: bool,
}

/// A batch with the serial numbers of its records.
#[derive(Clone)]
pub(super) struct SentBatch {
    pub(super) batch: RecordBatch,
    serials: Range<usize>,
}

impl PartitionHistory {
    pub(super) fn new(partition: Partition) -> Self {
        Self { partition, log: RefCell::default() }
    }

    /// Makes a batch of these keys and values.
    pub(super) fn send(&self, records: Vec<(String, Option<Bytes>)>, is_visible: bool) -> SentBatch {
        let sent = &mut self.log.borrow_mut().sent;
        let serials = sent.len()..sent.len() + records.len();
        let record = |(serial, (key, value)): (usize, (String, _))| Record {
            key: Some(key.into()),
            value,
            headers: vec![],
            timestamp_ms: serial as i64,
        };
        let records: Vec<_> = serials.clone().zip(records).map(record).collect();
        let batch = RecordBatch::encode(&records);
        sent.extend(records.into_iter().map(|record| SentRecord { record, offset: None, is_visible }));
        SentBatch { batch, serials }
    }

    pub(super) fn sent_count(&self) -> usize {
        self.log.borrow().sent.len()
    }

    /// The offset after the last that a client has seen.
    pub(super) fn end_offset(&self) -> u64 {
        self.log.borrow().serials.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    pub(super) fn acknowledge(&self, sent: &SentBatch, base_offset: u64) {
        let mut log = self.log.borrow_mut();
        sent.serials.clone().zip(base_offset..).for_each(|(serial, offset)| log.place(serial, offset));
    }

    pub(super) fn commit(&self, sent: &SentBatch) {
        self.log.borrow_mut().sent[sent.serials.clone()].iter_mut().for_each(|sent| sent.is_visible = true);
    }

    /// Notes an error that promises that the batch is not in the log.
    pub(super) fn refuse(&self, sent: &SentBatch) {
        for sent in &mut self.log.borrow_mut().sent[sent.serials.clone()] {
            assert_eq!(sent.offset, None, "a refused record was read");
            sent.is_visible = false;
        }
    }

    /// Checks the records that a committed read of `offsets` has returned.
    pub(super) fn observe(&self, offsets: Range<u64>, records: &[(u64, Record)]) {
        let mut log = self.log.borrow_mut();
        assert!(records.is_sorted_by(|a, b| a.0 < b.0), "the offsets of a page do not rise");
        for (offset, record) in records {
            let serial = record.timestamp_ms as usize;
            assert!(offsets.contains(offset), "offset {offset} is outside of its page {offsets:?}");
            assert!(log.sent[serial].is_visible, "the record at {offset} is open, aborted or refused");
            assert!(log.sent[serial].record == *record, "the record at {offset} has changed");
            log.place(serial, *offset);
        }
        log.reads.push((offsets, records.iter().map(|(offset, _)| *offset).collect()));
    }

    /// Checks, once no transaction is open, that no read has skipped a record that compaction had to keep.
    pub(super) fn check_reads(&self) {
        let (log, live) = (self.log.borrow(), self.live_offsets());
        for (offsets, returned) in &log.reads {
            for (offset, serial) in log.serials.range(offsets.clone()) {
                let may_be_gone = self.partition.topic.config.compacts() && !live.contains(offset);
                let is_required = log.sent[*serial].is_visible && !may_be_gone;
                assert!(!is_required || returned.contains(offset), "a read of {offsets:?} skipped {offset}");
            }
        }
    }

    /// The offsets of each key's last committed record, unless that is a tombstone.
    pub(super) fn live_offsets(&self) -> BTreeSet<u64> {
        let log = self.log.borrow();
        let committed = log
            .serials
            .iter()
            .map(|(offset, serial)| (offset, &log.sent[*serial]))
            .filter(|(_, sent)| sent.is_visible);
        let last = committed
            .map(|(offset, sent)| (&sent.record.key, sent.record.value.as_ref().map(|_| *offset)))
            .collect_map();
        last.into_values().flatten().collect_set()
    }
}

impl ModelLog {
    fn place(&mut self, serial: usize, offset: u64) {
        assert_eq!(*self.sent[serial].offset.get_or_insert(offset), offset, "a record has two offsets");
        assert_eq!(*self.serials.entry(offset).or_insert(serial), serial, "offset {offset} has two records");
    }
}
