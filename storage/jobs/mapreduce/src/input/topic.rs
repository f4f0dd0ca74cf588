//! A topic as input: the offsets that each partition held at submission, divided among map tasks.

use crate::engine::split::TASKS_MAX;
use client::log::Topic;
use serde::{Deserialize, Serialize};

/// Consecutive offsets of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct OffsetRangeSplit {
    /// The topic's URL.
    pub(crate) url: String,
    pub(crate) topic_id: u64,
    pub(crate) partition: u32,
    pub(crate) start: u64,
    /// Exclusive.
    pub(crate) end: u64,
    /// The stored size, estimated for a part of a partition.
    pub(crate) bytes: u64,
}

impl OffsetRangeSplit {
    /// One range for each partition that has records.
    pub(crate) fn of_topic(url: &str, topic: &Topic) -> Vec<Self> {
        let ranges = (0..).zip(&topic.partitions).map(|(partition, bounds)| Self {
            url: url.to_owned(),
            topic_id: topic.id,
            partition,
            start: bounds.start_offset,
            end: bounds.end_offset,
            bytes: bounds.bytes,
        });
        ranges.filter(|range| range.start < range.end).collect()
    }
}

/// Divides `ranges` into parts of about `split_bytes`.
pub(crate) fn split_offset_ranges(ranges: &[OffsetRangeSplit], split_bytes: u64) -> Vec<OffsetRangeSplit> {
    let total: u64 = ranges.iter().map(|range| range.bytes).sum();
    let split_bytes = split_bytes.max(total / TASKS_MAX);
    let mut splits = Vec::new();
    for range in ranges {
        let offsets = range.end - range.start;
        let count = range.bytes.div_ceil(split_bytes).min(offsets).max(1);
        let at =
            |part: u64| range.start + (u128::from(offsets) * u128::from(part) / u128::from(count)) as u64;
        splits.extend((0..count).map(|part| OffsetRangeSplit {
            start: at(part),
            end: at(part + 1),
            bytes: range.bytes / count,
            ..range.clone()
        }));
    }
    splits
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The splits cover each offset once, and none is empty.
    #[test]
    fn splits_cover_each_offset_once() {
        let range = |partition, start, end, bytes| OffsetRangeSplit {
            url: "topic://a".to_owned(),
            topic_id: 1,
            partition,
            start,
            end,
            bytes,
        };
        let splits =
            split_offset_ranges(&[range(0, 5, 15, 250), range(1, 0, 2, 900), range(2, 7, 9, 0)], 100);
        let splits: Vec<_> = splits.iter().map(|split| (split.partition, split.start, split.end)).collect();
        assert_eq!(splits, [(0, 5, 8), (0, 8, 11), (0, 11, 15), (1, 0, 1), (1, 1, 2), (2, 7, 9)]);
    }
}
