//! The work that the clients began and finished within a part of the history.

use checker::partitioned_log::Event;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// As in `tests/clients/kafka_faults/context.py`.
pub(crate) const PARTITIONS: usize = 6;
const CONSUMER_GROUPS: usize = 3;

/// Decides whether the clients have done enough.
pub(crate) type Goal = fn(&Progress) -> bool;

#[derive(Default)]
pub(crate) struct Progress {
    /// The number of acknowledged records in each partition.
    acknowledged: BTreeMap<u32, usize>,
    /// The number of new records that each group read.
    polled: BTreeMap<String, usize>,
    committed_transactions: usize,
    committed_offsets: usize,
}

impl Progress {
    /// Ignores the results of sends and commits that began before `events`.
    pub(crate) fn of(events: &[Event]) -> Self {
        let mut progress = Self::default();
        let (mut partitions_by_value, mut commits) = (BTreeMap::new(), BTreeSet::new());
        for event in events {
            match event {
                Event::Send { value, partition, .. } => {
                    partitions_by_value.insert(value, *partition);
                }
                Event::Ack { value, .. } => {
                    if let Some(partition) = partitions_by_value.get(value) {
                        *progress.acknowledged.entry(*partition).or_default() += 1;
                    }
                }
                Event::Poll { group, records, .. } => {
                    let new =
                        records.iter().filter(|(_, value)| partitions_by_value.contains_key(value)).count();
                    if new > 0 {
                        *progress.polled.entry(group.clone()).or_default() += new;
                    }
                }
                Event::Commit { transaction } => {
                    commits.insert(transaction);
                }
                Event::Committed { transaction } if commits.contains(transaction) => {
                    progress.committed_transactions += 1;
                }
                Event::OffsetCommitted { .. } => progress.committed_offsets += 1,
                _ => {}
            }
        }
        progress
    }

    /// Whether every partition took records, and some group read some.
    pub(crate) fn has_flowed(&self) -> bool {
        self.acknowledged.len() == PARTITIONS && !self.polled.is_empty()
    }

    /// Whether every partition took records, every group read some, and a transaction and an offset were committed.
    pub(crate) fn is_complete(&self) -> bool {
        self.acknowledged.len() == PARTITIONS
            && self.polled.len() == CONSUMER_GROUPS
            && self.committed_transactions > 0
            && self.committed_offsets > 0
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, polled, committed_transactions, committed_offsets } = self;
        write!(formatter, "acknowledged {acknowledged:?}, polled {polled:?}, ")?;
        write!(formatter, "committed {committed_transactions} transactions and {committed_offsets} offsets")
    }
}
