//! Checks the consumers' side: each consumer moves forward without skipping, and each group receives every record.

use super::anomaly::{Anomaly, Scope};
use super::contents::ObservedLog;
use super::event::{Event, Isolation};
use std::collections::{BTreeMap, BTreeSet};

/// Where a consumer is in one partition.
#[derive(Clone, Copy)]
enum Position {
    /// It has read nothing since the assignment, at which its group had committed this offset.
    Assigned { committed: u64 },
    /// Its last record had this offset.
    After(u64),
}

pub(super) fn check(history: &[Event], contents: &ObservedLog) -> Vec<Anomaly> {
    let mut anomalies = misordered_polls(history, contents);
    anomalies.extend(missing_records(history, contents));
    anomalies
}

fn misordered_polls(history: &[Event], contents: &ObservedLog) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    let mut positions = BTreeMap::new();
    let mut committed_offsets = BTreeMap::<(&String, u32), u64>::new();
    for event in history {
        match *event {
            Event::OffsetCommitted { ref group, partition, offset } => {
                let committed = committed_offsets.entry((group, partition)).or_default();
                *committed = offset.max(*committed);
            }
            Event::Assign { ref group, consumer, partition } => {
                let committed = committed_offsets.get(&(group, partition)).copied().unwrap_or(0);
                positions.insert((group, consumer, partition), Position::Assigned { committed });
            }
            Event::Poll { ref group, consumer, isolation, partition, ref records } => {
                for (index, &(to, _)) in records.iter().enumerate() {
                    let scope = if index == 0 { Scope::External } else { Scope::Internal };
                    let position = positions.insert((group, consumer, partition), Position::After(to));
                    let group = group.clone();
                    anomalies.push(match position {
                        Some(Position::Assigned { committed }) if to < committed => {
                            Anomaly::LostOffsetCommit { group, partition, committed, resumed: to }
                        }
                        Some(Position::After(from)) if to <= from => {
                            Anomaly::NonmonotonicPoll { scope, group, partition, from, to }
                        }
                        Some(Position::After(from))
                            if contents.visible(partition, from + 1..to, isolation).next().is_some() =>
                        {
                            Anomaly::PollSkip { scope, group, partition, from, to }
                        }
                        _ => continue,
                    });
                }
            }
            _ => {}
        }
    }
    anomalies
}

/// Each group is judged alone, so a reader that starts late exposes a record that was lost after others had read it.
fn missing_records(history: &[Event], contents: &ObservedLog) -> Vec<Anomaly> {
    let mut groups = BTreeMap::<(&String, Isolation), BTreeMap<u32, BTreeSet<(u64, u64)>>>::new();
    for event in history {
        if let Event::Poll { group, isolation, partition, records, .. } = event {
            groups.entry((group, *isolation)).or_default().entry(*partition).or_default().extend(records);
        }
    }
    let mut anomalies = Vec::new();
    for ((group, isolation), mut polled) in groups {
        for &partition in contents.partitions.keys() {
            let polled = polled.remove(&partition).unwrap_or_default();
            let missing =
                contents.visible(partition, .., isolation).filter(|record| !polled.contains(record));
            anomalies.extend(missing.map(|(offset, value)| {
                let group = group.clone();
                if polled.last().is_some_and(|(highest, _)| *highest >= offset) {
                    Anomaly::LostWrite { group, partition, offset, value }
                } else {
                    Anomaly::UnseenWrite { group, partition, offset, value }
                }
            }));
        }
    }
    anomalies
}
