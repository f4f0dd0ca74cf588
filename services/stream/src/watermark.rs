//! The watermark: the event time before which no more records are expected. It depends only on the records' timestamps, so
//! the same input always gives the same watermark.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A job's event-time progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WatermarkTracker {
    /// The watermark, which never decreases.
    mark: Option<i64>,
    /// The source's splits, such as files. Each is roughly ordered by itself, with no order between splits.
    splits: BTreeMap<u32, SplitWatermarkState>,
    /// The latest timestamp of any split.
    latest: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SplitWatermarkState {
    latest: Option<i64>,
    /// Whether the split has unread records; if so it holds the watermark back.
    has_more: bool,
}

impl WatermarkTracker {
    /// The watermark; `None` before the first record.
    pub(crate) fn watermark(&self) -> Option<i64> {
        self.mark
    }

    /// The latest timestamp of any record.
    pub(crate) fn latest_timestamp(&self) -> Option<i64> {
        self.latest
    }

    /// Records that `split` delivered a record with this timestamp.
    pub(crate) fn observe_record(&mut self, split: u32, time: i64, disorder_ms: i64) {
        let of = self.splits.entry(split).or_default();
        let was = of.latest;
        of.latest = was.max(Some(time));
        self.latest = self.latest.max(Some(time));
        // The watermark can advance only if this split's time did.
        if of.latest != was {
            self.recompute_watermark(disorder_ms);
        }
    }

    /// Records whether a split has more to read or is drained for now.
    pub(crate) fn set_has_more(&mut self, split: u32, has_more: bool, disorder_ms: i64) {
        self.splits.entry(split).or_default().has_more = has_more;
        self.recompute_watermark(disorder_ms);
    }

    /// Forgets a split that has ended, so that another can take its number.
    pub(crate) fn remove_split(&mut self, split: u32, disorder_ms: i64) {
        self.splits.remove(&split);
        self.recompute_watermark(disorder_ms);
    }

    /// Advances the watermark without records.
    pub(crate) fn advance_to(&mut self, time: i64) {
        self.mark = self.mark.max(Some(time));
    }

    fn recompute_watermark(&mut self, disorder_ms: i64) {
        let mut reading = self.splits.values().filter(|split| split.has_more).peekable();
        let reached = match reading.peek() {
            Some(_) => reading.map(|split| split.latest).min().flatten(),
            None => self.latest,
        };
        self.mark = self.mark.max(reached.map(|time| time.saturating_sub(disorder_ms)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The watermark waits for the slowest unfinished split, follows the latest timestamp once all are drained, and never
    /// decreases.
    #[test]
    fn the_slowest_split_holds_the_watermark() {
        let mut clock = WatermarkTracker::default();
        clock.set_has_more(1, true, 5);
        clock.set_has_more(2, true, 5);
        clock.observe_record(1, 100, 5);
        assert_eq!(clock.watermark(), None);
        clock.observe_record(2, 50, 5);
        assert_eq!(clock.watermark(), Some(45));
        clock.observe_record(2, 20, 5);
        clock.set_has_more(2, false, 5);
        assert_eq!(clock.watermark(), Some(95));
        clock.set_has_more(2, true, 5);
        clock.observe_record(2, 60, 5);
        assert_eq!((clock.watermark(), clock.latest_timestamp()), (Some(95), Some(100)));
        clock.advance_to(200);
        assert_eq!(clock.watermark(), Some(200));
    }
}
