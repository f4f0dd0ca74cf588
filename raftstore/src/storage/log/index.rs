//! Locates a group's entries on disk, with one run for each record that holds some of them.
//!
//! The log writer updates the index in write order, so it lags behind the replica's view. A usage table counts each
//! segment's live entries over all groups, so that empty segments can be removed.

use super::record::entry_bytes;
use crate::types::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// Consecutive entries of one term in one record. Invariant: `first <= last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogEntryRun {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) term: u64,
    pub(crate) segment: u64,
    /// The record that holds them.
    pub(crate) sequence: u64,
    /// Their approximate size; exact until the run is sliced.
    pub(crate) bytes: u64,
}

impl LogEntryRun {
    fn entry_count(&self) -> u64 {
        self.last - self.first + 1
    }

    /// The part of this run from `first` to `last`.
    fn slice(self, first: u64, last: u64) -> Self {
        let part = last - first + 1;
        let bytes = u128::from(self.bytes) * u128::from(part) / u128::from(self.entry_count());
        Self { first, last, bytes: u64::try_from(bytes).unwrap_or(self.bytes), ..self }
    }
}

/// Splits one record's entries into runs by term.
pub(crate) fn split_into_runs(entries: &[Entry], segment: u64, sequence: u64) -> Vec<LogEntryRun> {
    let mut runs: Vec<LogEntryRun> = Vec::new();
    for entry in entries {
        let (index, term) = (entry.log_id.index(), entry.log_id.committed_leader_id().term);
        let bytes = entry_bytes(entry) as u64;
        match runs.last_mut() {
            Some(run) if run.term == term && run.last + 1 == index => {
                run.last = index;
                run.bytes += bytes;
            }
            _ => runs.push(LogEntryRun { first: index, last: index, term, segment, sequence, bytes }),
        }
    }
    runs
}

/// The live data in each segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentUsageTable {
    segments: BTreeMap<u64, SegmentUsage>,
    /// The sum over `segments`, which the writer reads after every record.
    live_bytes: u64,
}

/// The live data in one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentUsage {
    pub(crate) runs: u64,
    pub(crate) bytes: u64,
}

impl SegmentUsageTable {
    pub(crate) fn segment_usage(&self, segment: u64) -> SegmentUsage {
        self.segments.get(&segment).copied().unwrap_or_default()
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(crate) fn remove_segment(&mut self, segment: u64) {
        self.live_bytes -= self.segments.remove(&segment).map_or(0, |usage| usage.bytes);
    }

    fn add_run(&mut self, run: &LogEntryRun) {
        let usage = self.segments.entry(run.segment).or_default();
        usage.runs += 1;
        usage.bytes += run.bytes;
        self.live_bytes += run.bytes;
    }

    fn subtract_run_usage(&mut self, run: &LogEntryRun) {
        let usage = self.segments.entry(run.segment).or_default();
        usage.runs -= 1;
        usage.bytes -= run.bytes;
        self.live_bytes -= run.bytes;
    }
}

/// One group's runs. Invariant: in order, without overlap; without holes, too, once recovery is over.
#[derive(Debug, Default)]
pub(crate) struct EntryLocationIndex {
    runs: VecDeque<LogEntryRun>,
    bytes: u64,
}

impl EntryLocationIndex {
    pub(crate) fn first_run(&self) -> Option<&LogEntryRun> {
        self.runs.front()
    }

    pub(crate) fn last_run(&self) -> Option<&LogEntryRun> {
        self.runs.back()
    }

    /// The approximate size of all entries.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The entries before and after the first gap, if any.
    pub(crate) fn first_gap(&self) -> Option<(u64, u64)> {
        let pairs = self.runs.iter().zip(self.runs.iter().skip(1));
        pairs.map(|(run, next)| (run.last, next.first)).find(|(last, next)| last + 1 != *next)
    }

    /// The runs that hold entries from `start` up to, not including, `end`, cut to these.
    pub(crate) fn runs_in_range(&self, start: u64, end: u64) -> impl Iterator<Item = LogEntryRun> {
        // Nearly every read finds its entries in memory, and asks for none here.
        let from = if start < end { self.first_run_reaching(start) } else { self.runs.len() };
        let runs = self.runs.range(from..).take_while(move |run| run.first < end);
        runs.map(move |run| run.slice(run.first.max(start), run.last.min(end - 1)))
    }

    /// The runs stored in a segment.
    pub(crate) fn runs_in_segment(&self, segment: u64) -> impl Iterator<Item = LogEntryRun> {
        self.runs.iter().filter(move |run| run.segment == segment).copied()
    }

    /// The parts of a run that are still live at the location it names.
    pub(crate) fn live_subruns(&self, run: &LogEntryRun) -> Vec<LogEntryRun> {
        let place = |run: &LogEntryRun| (run.segment, run.sequence, run.term);
        self.runs_in_range(run.first, run.last + 1).filter(|found| place(found) == place(run)).collect()
    }

    /// Appends a run. Existing entries at its indexes are replaced, and all that follow them are dropped.
    pub(crate) fn append_run_replacing_suffix(&mut self, run: LogEntryRun, ledger: &mut SegmentUsageTable) {
        self.truncate_from(run.first, ledger);
        self.replace_runs(self.runs.len()..self.runs.len(), &[run], ledger);
    }

    /// Records a new location for entries; adds them if they are not indexed yet.
    pub(crate) fn relocate_run(&mut self, run: LogEntryRun, ledger: &mut SegmentUsageTable) {
        let from = self.runs.partition_point(|old| old.last < run.first);
        let to = self.runs.partition_point(|old| old.first <= run.last);
        let overlapped = self.runs.range(from..to);
        let before = overlapped.clone().next().filter(|old| old.first < run.first);
        let after = overlapped.clone().next_back().filter(|old| old.last > run.last);
        let parts: Vec<LogEntryRun> = [
            before.map(|old| old.slice(old.first, run.first - 1)),
            Some(run),
            after.map(|old| old.slice(run.last + 1, old.last)),
        ]
        .into_iter()
        .flatten()
        .collect();
        self.replace_runs(from..to, &parts, ledger);
    }

    /// Drops the entries from `end` on.
    pub(crate) fn truncate_from(&mut self, end: u64, ledger: &mut SegmentUsageTable) {
        let from = self.first_run_reaching(end);
        let kept = self.runs.get(from).filter(|run| run.first < end).map(|run| run.slice(run.first, end - 1));
        self.replace_runs(from..self.runs.len(), kept.as_slice(), ledger);
    }

    /// Drops the entries before `start`.
    pub(crate) fn purge_before(&mut self, start: u64, ledger: &mut SegmentUsageTable) {
        let whole = self.runs.partition_point(|run| run.last < start);
        let cut = self.runs.get(whole).filter(|run| run.first < start).map(|run| run.slice(start, run.last));
        self.replace_runs(0..whole + usize::from(cut.is_some()), cut.as_slice(), ledger);
    }

    /// The position of the first run that ends at or after `index`. Every append asks for an index beyond the last run, and a
    /// search of a long log would miss the CPU's cache at each step.
    fn first_run_reaching(&self, index: u64) -> usize {
        match self.runs.back() {
            Some(last) if last.last >= index => self.runs.partition_point(|run| run.last < index),
            _ => self.runs.len(),
        }
    }

    fn replace_runs(&mut self, range: Range<usize>, by: &[LogEntryRun], ledger: &mut SegmentUsageTable) {
        let at = range.start;
        for run in self.runs.range(range.clone()) {
            ledger.subtract_run_usage(run);
            self.bytes -= run.bytes;
        }
        // Both ends of the queue are cheap to change, and nearly every change is at an end.
        self.runs.drain(range);
        for (offset, run) in by.iter().enumerate() {
            ledger.add_run(run);
            self.bytes += run.bytes;
            self.runs.insert(at + offset, *run);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::btree::CollectBTree;
    use proptest::prelude::*;

    fn run(first: u64, last: u64, segment: u64) -> LogEntryRun {
        LogEntryRun { first, last, term: 1, segment, sequence: segment * 100, bytes: (last - first + 1) * 10 }
    }

    /// The places of all entries, one by one.
    fn entry_segments(index: &EntryLocationIndex) -> BTreeMap<u64, u64> {
        index.runs.iter().flat_map(|run| (run.first..=run.last).map(|i| (i, run.segment))).collect_map()
    }

    #[derive(Clone, Debug)]
    enum IndexOperation {
        Append(u64, u64),
        Carry(u64, u64),
        Truncate(u64),
        Purge(u64),
    }

    fn step() -> impl Strategy<Value = IndexOperation> {
        prop_oneof![
            (0u64..30, 0u64..6).prop_map(|(first, more)| IndexOperation::Append(first, first + more)),
            (0u64..30, 0u64..6).prop_map(|(first, more)| IndexOperation::Carry(first, first + more)),
            (0u64..30).prop_map(IndexOperation::Truncate),
            (0u64..30).prop_map(IndexOperation::Purge),
        ]
    }

    proptest! {
        /// The index agrees with a map from entry to segment under any sequence of changes, and the ledger with
        /// the index.
        #[test]
        fn agrees_with_a_map(steps in proptest::collection::vec(step(), 0..40)) {
            let (mut index, mut ledger, mut model) = (EntryLocationIndex::default(), SegmentUsageTable::default(), BTreeMap::new());
            for (segment, step) in (1..).zip(&steps) {
                match *step {
                    IndexOperation::Append(first, last) => {
                        index.append_run_replacing_suffix(run(first, last, segment), &mut ledger);
                        model.retain(|&i, _| i < first);
                        model.extend((first..=last).map(|i| (i, segment)));
                    }
                    IndexOperation::Carry(first, last) => {
                        index.relocate_run(run(first, last, segment), &mut ledger);
                        model.extend((first..=last).map(|i| (i, segment)));
                    }
                    IndexOperation::Truncate(end) => {
                        index.truncate_from(end, &mut ledger);
                        model.retain(|&i, _| i < end);
                    }
                    IndexOperation::Purge(start) => {
                        index.purge_before(start, &mut ledger);
                        model.retain(|&i, _| i >= start);
                    }
                }
                prop_assert_eq!(&entry_segments(&index), &model);
                prop_assert_eq!(index.bytes(), model.len() as u64 * 10);
                prop_assert_eq!(ledger.live_bytes(), index.bytes());
                for segment in 1..=segment {
                    let runs = index.runs_in_segment(segment).count() as u64;
                    prop_assert_eq!(ledger.segment_usage(segment).runs, runs);
                }
                let cut: BTreeMap<u64, u64> =
                    index.runs_in_range(5, 20).flat_map(|run| (run.first..=run.last).map(move |i| (i, run.segment))).collect_map();
                prop_assert_eq!(cut, model.range(5..20).map(|(&i, &s)| (i, s)).collect());
            }
        }
    }

    /// An empty range lies within a run as well as between two, and holds nothing.
    #[test]
    fn an_empty_range_holds_nothing() {
        let (mut index, mut ledger) = (EntryLocationIndex::default(), SegmentUsageTable::default());
        index.append_run_replacing_suffix(run(1, 5, 1), &mut ledger);
        for at in 0..8 {
            assert_eq!(index.runs_in_range(at, at).count(), 0, "at {at}");
        }
        assert_eq!(index.runs_in_range(3, 4).map(|run| (run.first, run.last)).collect::<Vec<_>>(), [(3, 3)]);
    }
}
