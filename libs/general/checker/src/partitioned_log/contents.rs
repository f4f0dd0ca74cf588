//! Reconstructs what the partitions hold from all acknowledgements and polls, and reports where those contradict each other.

use super::anomaly::Anomaly;
use super::event::{Event, Isolation};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

/// A record that a producer sent.
pub(super) struct SentRecord {
    pub partition: u32,
    pub transaction: Option<u64>,
    pub source: Option<u64>,
    /// The first offset at which a client saw it.
    pub offset: Option<u64>,
}

/// The log as its clients saw it. Where they disagree, the first observation counts.
#[derive(Default)]
pub(super) struct ObservedLog {
    /// By value.
    pub records: BTreeMap<u64, SentRecord>,
    /// Each partition's values by offset.
    pub partitions: BTreeMap<u32, BTreeMap<u64, u64>>,
    /// The transactions whose commit was confirmed, or was requested and then seen by a consumer.
    committed: BTreeSet<u64>,
}

impl ObservedLog {
    pub fn of(history: &[Event]) -> (Self, Vec<Anomaly>) {
        let (mut contents, mut anomalies) = (Self::default(), Vec::new());
        for event in history {
            match *event {
                Event::Send { partition, value, transaction, source, .. } => {
                    contents
                        .records
                        .insert(value, SentRecord { partition, transaction, source, offset: None });
                }
                Event::Ack { value, offset } => contents.observe(None, offset, value, &mut anomalies),
                Event::Poll { partition, ref records, .. } => {
                    for &(offset, value) in records {
                        contents.observe(Some(partition), offset, value, &mut anomalies);
                    }
                }
                _ => {}
            }
        }
        contents.resolve_transactions(history, &mut anomalies);
        (contents, anomalies)
    }

    /// Whether `record` is outside transactions, or in a committed one.
    pub fn is_committed(&self, record: &SentRecord) -> bool {
        record.transaction.is_none_or(|transaction| self.committed.contains(&transaction))
    }

    /// The offsets and values in `offsets` that a consumer with `isolation` must receive.
    pub fn visible(
        &self,
        partition: u32,
        offsets: impl RangeBounds<u64>,
        isolation: Isolation,
    ) -> impl Iterator<Item = (u64, u64)> {
        let all = self.partitions.get(&partition).map(|values| values.range(offsets)).unwrap_or_default();
        all.map(|(offset, value)| (*offset, *value)).filter(move |(_, value)| {
            isolation == Isolation::ReadUncommitted || self.is_committed(&self.records[value])
        })
    }

    /// Notes that a client saw `value` at `offset`. Only a poll names the partition.
    fn observe(&mut self, polled: Option<u32>, offset: u64, value: u64, anomalies: &mut Vec<Anomaly>) {
        let is_in_place = |record: &&mut SentRecord| polled.is_none_or(|polled| polled == record.partition);
        let Some(record) = self.records.get_mut(&value).filter(is_in_place) else {
            anomalies.push(Anomaly::Phantom { value });
            return;
        };
        let partition = record.partition;
        let first_offset = *record.offset.get_or_insert(offset);
        if first_offset != offset {
            anomalies.push(Anomaly::Duplicate { partition, value, offsets: [first_offset, offset] });
        }
        let first_value = *self.partitions.entry(partition).or_default().entry(offset).or_insert(value);
        if first_value != value {
            anomalies.push(Anomaly::InconsistentOffset { partition, offset, values: [first_value, value] });
        }
    }

    /// Finds the committed transactions, and reports reads from all others.
    fn resolve_transactions(&mut self, history: &[Event], anomalies: &mut Vec<Anomaly>) {
        // The position in the history of each commit request that no confirmed abort overruled.
        let mut commit_requests = BTreeMap::new();
        for (position, event) in history.iter().enumerate() {
            match *event {
                Event::Commit { transaction } => {
                    commit_requests.entry(transaction).or_insert(position);
                }
                Event::Aborted { transaction } => {
                    commit_requests.remove(&transaction);
                }
                Event::Committed { transaction } => {
                    self.committed.insert(transaction);
                }
                _ => {}
            }
        }
        for (position, event) in history.iter().enumerate() {
            let Event::Poll { group, isolation: Isolation::ReadCommitted, records, .. } = event else {
                continue;
            };
            for &(_, value) in records {
                let Some(transaction) = self.records.get(&value).and_then(|record| record.transaction) else {
                    continue;
                };
                match commit_requests.get(&transaction) {
                    None => anomalies.push(Anomaly::AbortedRead { group: group.clone(), value, transaction }),
                    Some(requested) if *requested > position => {
                        anomalies.push(Anomaly::PrecommittedRead {
                            group: group.clone(),
                            value,
                            transaction,
                        });
                    }
                    Some(_) => {
                        self.committed.insert(transaction);
                    }
                }
            }
        }
    }
}
