//! A job's aggregation state, by group and window. Pure: timestamped records go in, and changes come out in chunks that fit
//! one transaction, each with the results that are due.
//!
//! A **cell** is one group's state in one window. It is open until the watermark passes its end; then it is complete and its
//! result is emitted. Late records still update it until it is over.

use crate::aggregate::PartialAggregate;
use crate::watermark::WatermarkTracker;
use crate::window::{WindowBounds, WindowKind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of cells that a worker holds in memory.
pub(crate) const CELLS_MAX: usize = 1_000_000;

/// A job's windowing rules and commit limits.
#[derive(Clone, Debug)]
pub(crate) struct WindowingRules {
    pub(crate) window: WindowKind,
    /// How far a record may lag behind the latest one without being late.
    pub(crate) disorder_ms: i64,
    /// How long late records still update a result.
    pub(crate) lateness_ms: i64,
    /// Whether results are emitted on each change, and not only when complete.
    pub(crate) emits_changes: bool,
    /// How many finished cells are retained for queries; older ones are deleted.
    pub(crate) kept_max: usize,
    /// The maximum size of one result, in bytes.
    pub(crate) cell_bytes_max: usize,
    pub(crate) commit_limits: CommitLimits,
}

/// The limits of one commit. The last step may exceed them by one cell and what it replaces.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommitLimits {
    /// Results and deleted cells, which go into one transaction with the position.
    pub(crate) changes: usize,
    /// The results' bytes.
    pub(crate) bytes: usize,
    /// Changed cells. If they do not fit beside the results, they are written first.
    pub(crate) cells: usize,
    pub(crate) cells_bytes: usize,
}

/// A record reduced to its time, group and partial aggregates.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReducedRecord {
    pub(crate) split: u32,
    pub(crate) time: i64,
    pub(crate) group: Arc<str>,
    pub(crate) partials: Vec<PartialAggregate>,
}

/// A group and the start of a window.
pub(crate) type GroupWindowKey = (Arc<str>, i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WindowLifecycleStage {
    Open,
    Complete,
    /// Final, and no longer held in memory.
    Over,
}

/// One group's aggregate state in one window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WindowAggregateCell {
    pub(crate) until: i64,
    pub(crate) stage: WindowLifecycleStage,
    /// How many times its result was emitted.
    pub(crate) told: u32,
    /// Which of its two storage slots holds it. A write staged before its commit uses the other slot, and leaves the
    /// committed value intact.
    #[serde(skip)]
    pub(crate) place: bool,
    pub(crate) partials: Vec<PartialAggregate>,
}

/// A result to emit; `partials` is `None` if an earlier result is withdrawn because its window has merged into another.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EmittedWindowResult {
    pub(crate) group: Arc<str>,
    pub(crate) span: WindowBounds,
    /// The result's sequence number for this group and window.
    pub(crate) revision: u32,
    pub(crate) is_complete: bool,
    pub(crate) partials: Option<Vec<PartialAggregate>>,
}

/// The changes since the last commit.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WindowStateChanges {
    pub(crate) cells: Vec<(GroupWindowKey, WindowAggregateCell)>,
    /// Deleted cells.
    pub(crate) deleted: Vec<GroupWindowKey>,
    pub(crate) results: Vec<EmittedWindowResult>,
    /// Whether the cells are too many for one transaction; each then switches slots and must be written first.
    pub(crate) is_staged: bool,
}

/// There are more groups than a worker can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooManyGroupsError;

/// How far a record was applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordApplyProgress {
    /// The window to continue with after the next commit; `None` if the record is in all of its windows.
    pub(crate) next: Option<usize>,
    /// The starts of the windows that were already over.
    pub(crate) late: Vec<i64>,
}

/// The pure state machine that aggregates a job's records into cells.
#[derive(Debug)]
pub(crate) struct WindowAggregator {
    rules: WindowingRules,
    pub(crate) clock: WatermarkTracker,
    /// The cells that are not over.
    cells: BTreeMap<GroupWindowKey, WindowAggregateCell>,
    /// The watermark at which each cell next changes stage.
    due: BTreeSet<(i64, Arc<str>, i64)>,
    /// The cells that are over, by their end.
    kept: BTreeSet<(i64, Arc<str>, i64)>,
    /// Changed since the last commit.
    dirty: BTreeMap<GroupWindowKey, DirtyCellCommitCost>,
    gone: BTreeSet<GroupWindowKey>,
    withdrawn: Vec<EmittedWindowResult>,
    /// The approximate size of the changed cells, in bytes.
    weight: usize,
    /// The number and size of the results that are due.
    due_results: (usize, usize),
}

#[derive(Clone, Copy, Debug, Default)]
struct DirtyCellCommitCost {
    /// Whether its result is due.
    emits: bool,
    bytes: usize,
}

/// A row's overhead beyond its cell and its group.
const ROW_BYTES: usize = 100;

impl WindowAggregator {
    /// Resumes from committed state.
    pub(crate) fn new(
        rules: WindowingRules,
        clock: WatermarkTracker,
        cells: impl IntoIterator<Item = (GroupWindowKey, WindowAggregateCell)>,
    ) -> Self {
        let mut machine = Self {
            rules,
            clock,
            cells: BTreeMap::new(),
            due: BTreeSet::new(),
            kept: BTreeSet::new(),
            dirty: BTreeMap::new(),
            gone: BTreeSet::new(),
            withdrawn: Vec::new(),
            weight: 0,
            due_results: (0, 0),
        };
        for (key, cell) in cells {
            if cell.stage == WindowLifecycleStage::Over {
                machine.kept.insert((cell.until, key.0, key.1));
            } else {
                machine.due.insert(machine.next_stage_deadline(&key, &cell));
                machine.cells.insert(key, cell);
            }
        }
        machine
    }

    /// Applies a record, starting with its `from`th window.
    ///
    /// # Errors
    /// If there are too many groups.
    pub(crate) fn apply_event(
        &mut self,
        event: &ReducedRecord,
        from: usize,
    ) -> Result<RecordApplyProgress, TooManyGroupsError> {
        let mut taken = RecordApplyProgress::default();
        let spans = self.rules.window.windows_containing(event.time);
        for (place, span) in spans.into_iter().enumerate().skip(from) {
            if self.is_commit_full() {
                taken.next = Some(place);
                return Ok(taken);
            }
            let is_in = match self.rules.window {
                WindowKind::Session { .. } => self.add_to_session(event, span),
                _ => self.add_to_window(event, span),
            };
            if !is_in {
                taken.late.push(span.0);
            }
            if self.cells.len() > CELLS_MAX {
                return Err(TooManyGroupsError);
            }
        }
        self.clock.observe_record(event.split, event.time, self.rules.disorder_ms);
        Ok(taken)
    }

    /// Adds a record to a window; false if the window is over.
    fn add_to_window(&mut self, event: &ReducedRecord, (start, until): WindowBounds) -> bool {
        if self.is_window_over(until) {
            return false;
        }
        let key = (event.group.clone(), start);
        match self.cells.get_mut(&key) {
            Some(cell) => {
                cell.merge_partials(&event.partials);
                let tells = self.rules.emits_changes || cell.stage == WindowLifecycleStage::Complete;
                self.mark_dirty(&key, tells, partials_bytes(&event.partials));
            }
            None => self.open_cell(key, WindowAggregateCell::new(until, event.partials.clone())),
        }
        true
    }

    /// Adds a record to the sessions that it touches, merging them, or starts a session; false if it is too late.
    fn add_to_session(&mut self, event: &ReducedRecord, (start, until): WindowBounds) -> bool {
        let of_group = (event.group.clone(), i64::MIN)..=(event.group.clone(), until);
        let touching = self.cells.range(of_group).rev().take_while(|(_, cell)| cell.until >= start);
        let mut touching: Vec<GroupWindowKey> = touching
            .filter(|(_, cell)| !self.is_window_over(cell.until))
            .map(|(key, _)| key.clone())
            .collect();
        if touching.is_empty() && self.is_window_over(until) {
            return false;
        }
        // The earliest comes last. A session that started before the record keeps its key and grows.
        let (key, mut joined) = match touching.pop_if(|key| key.1 <= start) {
            Some(key) => {
                let Some(mut cell) = self.cells.remove(&key) else { return false };
                self.due.remove(&self.next_stage_deadline(&key, &cell));
                cell.merge_partials(&event.partials);
                (key, cell)
            }
            None => ((event.group.clone(), start), WindowAggregateCell::new(until, event.partials.clone())),
        };
        let mut end = until;
        for key in touching {
            let Some(cell) = self.cells.remove(&key) else { continue };
            self.due.remove(&self.next_stage_deadline(&key, &cell));
            joined.merge_partials(&cell.partials);
            end = end.max(cell.until);
            self.withdraw_merged_cell(key, cell);
        }
        if end > joined.until {
            (joined.until, joined.stage) = (end, WindowLifecycleStage::Open);
        }
        let tells = self.rules.emits_changes || joined.stage == WindowLifecycleStage::Complete;
        self.due.insert(self.next_stage_deadline(&key, &joined));
        self.cells.insert(key.clone(), joined);
        self.mark_dirty(&key, tells, partials_bytes(&event.partials));
        true
    }

    /// Removes a cell that has merged into another, and withdraws its result.
    fn withdraw_merged_cell(&mut self, key: GroupWindowKey, cell: WindowAggregateCell) {
        if cell.told > 0 {
            self.withdrawn.push(EmittedWindowResult {
                group: key.0.clone(),
                span: (key.1, cell.until),
                revision: cell.told + 1,
                is_complete: false,
                partials: None,
            });
        }
        self.clear_dirty(&key);
        self.gone.insert(key);
    }

    fn clear_dirty(&mut self, key: &GroupWindowKey) {
        if let Some(dirty) = self.dirty.remove(key) {
            self.adjust_commit_size(dirty, false);
        }
    }

    fn adjust_commit_size(
        &mut self,
        DirtyCellCommitCost { emits: tells, bytes }: DirtyCellCommitCost,
        is_more: bool,
    ) {
        let (results, result_bytes) = if tells { (1, bytes) } else { (0, 0) };
        let counted = |sum: &mut usize, some| if is_more { *sum += some } else { *sum -= some };
        counted(&mut self.weight, bytes);
        counted(&mut self.due_results.0, results);
        counted(&mut self.due_results.1, result_bytes);
    }

    fn open_cell(&mut self, key: GroupWindowKey, cell: WindowAggregateCell) {
        self.due.insert(self.next_stage_deadline(&key, &cell));
        self.cells.insert(key.clone(), cell);
        self.mark_dirty(&key, self.rules.emits_changes, 0);
    }

    /// Marks a cell for the next commit, after it grew by at most `more` bytes.
    fn mark_dirty(&mut self, key: &GroupWindowKey, tells: bool, more: usize) {
        let around = key.0.len() + ROW_BYTES;
        let next = if let Some(dirty) = self.dirty.get_mut(key) {
            // Cap the estimate: it grows with each record, but a cell's size is bounded.
            let bytes = (dirty.bytes + more).min(around + self.rules.cell_bytes_max).max(dirty.bytes);
            let next = DirtyCellCommitCost { emits: dirty.emits | tells, bytes };
            let last = std::mem::replace(dirty, next);
            self.adjust_commit_size(last, false);
            next
        } else {
            let bytes = self.cells.get(key).map_or(0, |cell| partials_bytes(&cell.partials));
            let next = DirtyCellCommitCost { emits: tells, bytes: around + bytes };
            self.dirty.insert(key.clone(), next);
            next
        };
        self.adjust_commit_size(next, true);
    }

    /// Advances the windows that the watermark has passed, until the commit is full; true if none are left.
    pub(crate) fn apply_watermark(&mut self) -> bool {
        loop {
            let mark = self.clock.watermark();
            if self.due.first().is_none_or(|(at, ..)| Some(*at) > mark) {
                return true;
            }
            if self.is_commit_full() {
                return false;
            }
            let Some((_, group, start)) = self.due.pop_first() else { return true };
            let key = (group, start);
            let Some(cell) = self.cells.get_mut(&key) else { continue };
            let (was, until) = (cell.stage, cell.until);
            cell.stage = if was == WindowLifecycleStage::Open {
                WindowLifecycleStage::Complete
            } else {
                WindowLifecycleStage::Over
            };
            if was == WindowLifecycleStage::Open {
                let due = self.next_stage_deadline(&key, &self.cells[&key]);
                self.due.insert(due);
            } else {
                self.kept.insert((until, key.0.clone(), key.1));
            }
            self.mark_dirty(&key, was == WindowLifecycleStage::Open, 0);
        }
    }

    /// Takes the changes since the last commit. The caller must commit all of them or discard this machine.
    pub(crate) fn take_changes(&mut self) -> WindowStateChanges {
        let is_staged = self.dirty.len() > self.rules.commit_limits.changes
            || self.weight > self.rules.commit_limits.bytes;
        let mut changes = WindowStateChanges {
            cells: Vec::with_capacity(self.dirty.len()),
            deleted: std::mem::take(&mut self.gone).into_iter().collect(),
            results: std::mem::take(&mut self.withdrawn),
            is_staged,
        };
        let mut too_old = BTreeSet::new();
        while self.kept.len() > self.rules.kept_max
            && let Some((_, group, start)) = self.kept.pop_first()
        {
            too_old.insert((group, start));
        }
        for (key, DirtyCellCommitCost { emits: tells, .. }) in std::mem::take(&mut self.dirty) {
            let Some(cell) = self.cells.get_mut(&key) else { continue };
            cell.place ^= is_staged;
            if tells {
                cell.told += 1;
                changes.results.push(EmittedWindowResult {
                    group: key.0.clone(),
                    span: (key.1, cell.until),
                    revision: cell.told,
                    is_complete: cell.stage != WindowLifecycleStage::Open,
                    partials: Some(cell.partials.clone()),
                });
            }
            let cell = if cell.stage == WindowLifecycleStage::Over {
                self.cells.remove(&key)
            } else {
                Some(cell.clone())
            };
            if !too_old.contains(&key) {
                changes.cells.extend(cell.map(|cell| (key, cell)));
            }
        }
        changes.deleted.extend(too_old);
        (self.weight, self.due_results) = (0, (0, 0));
        changes
    }

    /// Whether there is something to commit.
    pub(crate) fn has_changes(&self) -> bool {
        !(self.dirty.is_empty() && self.gone.is_empty() && self.withdrawn.is_empty())
    }

    /// Whether the next commit is full.
    pub(crate) fn is_commit_full(&self) -> bool {
        let room = self.rules.commit_limits;
        let too_old = self.kept.len().saturating_sub(self.rules.kept_max);
        // A deleted cell is removed from both of its slots.
        let changes = self.due_results.0 + self.withdrawn.len() + 2 * (self.gone.len() + too_old);
        changes >= room.changes
            || self.due_results.1 >= room.bytes
            || self.dirty.len() >= room.cells
            || self.weight >= room.cells_bytes
    }

    /// How many cells are not over.
    pub(crate) fn open_cell_count(&self) -> usize {
        self.cells.len()
    }

    fn is_window_over(&self, until: i64) -> bool {
        self.clock.watermark().is_some_and(|mark| until.saturating_add(self.rules.lateness_ms) <= mark)
    }

    fn next_stage_deadline(&self, key: &GroupWindowKey, cell: &WindowAggregateCell) -> (i64, Arc<str>, i64) {
        let at = match cell.stage {
            WindowLifecycleStage::Open => cell.until,
            _ => cell.until.saturating_add(self.rules.lateness_ms),
        };
        (at, key.0.clone(), key.1)
    }
}

impl WindowAggregateCell {
    pub(crate) fn new(until: i64, partials: Vec<PartialAggregate>) -> Self {
        Self { until, stage: WindowLifecycleStage::Open, told: 0, place: false, partials }
    }

    /// Merges other partial aggregates into this cell.
    pub(crate) fn merge_partials(&mut self, partials: &[PartialAggregate]) {
        assert_eq!(self.partials.len(), partials.len(), "a job's results are always the same");
        self.partials.iter_mut().zip(partials).for_each(|(mine, other)| mine.merge(other));
    }
}

fn partials_bytes(partials: &[PartialAggregate]) -> usize {
    partials.iter().map(PartialAggregate::estimated_bytes).sum()
}
