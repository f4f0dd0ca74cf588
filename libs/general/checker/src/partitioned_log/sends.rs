//! Checks the producers' side: the order of offsets, gaps between them, whole transactions, and exactly-once processing.

use super::anomaly::{Anomaly, Scope};
use super::contents::ObservedLog;
use super::event::{Event, Isolation};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(history: &[Event], contents: &ObservedLog) -> Vec<Anomaly> {
    let mut anomalies = misordered_sends(history, contents);
    anomalies.extend(contents.partitions.keys().filter_map(|partition| offset_gap(*partition, contents)));
    anomalies.extend(torn_transactions(contents));
    anomalies.extend(miscounted_sources(contents));
    anomalies
}

/// A record must follow its producer's earlier records, and all records that were acknowledged before it was sent.
fn misordered_sends(history: &[Event], contents: &ObservedLog) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    let mut last_sends = BTreeMap::new();
    let mut highest_acks = BTreeMap::<u32, u64>::new();
    for event in history {
        match *event {
            Event::Send { producer, partition, value, transaction, .. } => {
                let Some(offset) = contents.records[&value].offset else { continue };
                if let Some((from, earlier)) = last_sends.insert((producer, partition), (offset, transaction))
                    && offset <= from
                {
                    let is_internal = transaction.is_some() && transaction == earlier;
                    let scope = if is_internal { Scope::Internal } else { Scope::External };
                    anomalies.push(Anomaly::NonmonotonicSend {
                        scope,
                        producer,
                        partition,
                        from,
                        to: offset,
                    });
                } else if let Some(&acknowledged) = highest_acks.get(&partition)
                    && offset < acknowledged
                {
                    anomalies.push(Anomaly::StaleSend { partition, value, offset, acknowledged });
                }
            }
            Event::Ack { value, offset } => {
                let Some(record) = contents.records.get(&value) else { continue };
                let highest = highest_acks.entry(record.partition).or_default();
                *highest = offset.max(*highest);
            }
            _ => {}
        }
    }
    anomalies
}

/// Consumers never see markers, so each transaction that sent to `partition` explains one offset without a record.
fn offset_gap(partition: u32, contents: &ObservedLog) -> Option<Anomaly> {
    let values = &contents.partitions[&partition];
    let (first, _) = (0..).zip(values.keys()).find(|(expected, offset)| expected != *offset)?;
    let missing = values.last_key_value()?.0 - (values.len() as u64 - 1);
    let records = contents.records.values().filter(|record| record.partition == partition);
    let markers = records.filter_map(|record| record.transaction).collect::<BTreeSet<_>>().len() as u64;
    (missing > markers).then_some(Anomaly::OffsetGap { partition, first, missing, markers })
}

/// Records of committed transactions that nobody saw. Those that have an offset are reported as lost or unseen instead.
fn torn_transactions(contents: &ObservedLog) -> impl Iterator<Item = Anomaly> {
    let absent = contents.records.iter().filter(|(_, record)| record.offset.is_none());
    absent.filter(|(_, record)| contents.is_committed(record)).filter_map(|(&value, record)| {
        record.transaction.map(|transaction| Anomaly::TornTransaction { transaction, value })
    })
}

/// Up to the last processed record of a partition, each record must be the source of exactly one committed record.
fn miscounted_sources(contents: &ObservedLog) -> Vec<Anomaly> {
    let mut counts = BTreeMap::<u64, usize>::new();
    let mut last_offsets = BTreeMap::<u32, u64>::new();
    let committed = contents.records.values().filter(|record| contents.is_committed(record));
    for value in committed.filter_map(|record| record.source) {
        *counts.entry(value).or_default() += 1;
        if let Some(source) = contents.records.get(&value) {
            let last = last_offsets.entry(source.partition).or_default();
            *last = source.offset.unwrap_or(0).max(*last);
        }
    }
    let inputs = last_offsets
        .into_iter()
        .flat_map(|(partition, last)| contents.visible(partition, ..=last, Isolation::ReadCommitted));
    inputs
        .map(|(_, value)| (value, counts.get(&value).copied().unwrap_or(0)))
        .filter(|(_, count)| *count != 1)
        .map(|(value, count)| Anomaly::NotExactlyOnce { value, count })
        .collect()
}
