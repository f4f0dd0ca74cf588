//! Processes a job's input. Pure: source entries go in, in order, and commits come out, each with its position. After a
//! restart the source replays its entries from the committed position, and those already applied are skipped.

use crate::clock::Clock;
use crate::counts::RecordCounts;
use crate::fields::Fields;
use crate::machine::{Cell, CellKey, Changes, Event, Machine, Rules, TooMany};
use crate::position::{Mark, Position};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The maximum stored size of a late record, in bytes.
const ASIDE_BYTES_MAX: usize = 4 << 10;

/// An output of the source and the map stage.
#[derive(Clone, Debug)]
pub(crate) enum Entry {
    Event(Box<Read>),
    /// The split and time of a record that belongs to another part.
    Elsewhere(u32, i64),
    /// A record that cannot be parsed, with the reason.
    Unread(String),
    /// The position after all preceding entries.
    Passed(Mark),
    /// Whether a split has unread records.
    HasMore(u32, bool),
}

/// A parsed record, ready for aggregation.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) event: Event,
    /// Its fields, in case it is stored as late.
    pub(crate) fields: Fields,
    /// The fields of aggregates that it lacks.
    pub(crate) absent: Vec<String>,
}

/// A layer's checkpoint: all committed state except its cells.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The number of commits. Cells with a higher number were staged for a commit that never happened.
    pub(crate) number: u64,
    /// A random id chosen at the job's start, so that sinks can distinguish a job that was removed and started again.
    #[serde(default)]
    pub(crate) life: u64,
    pub(crate) position: Position,
    /// Records that were applied in part because a commit was full. An unordered source may replay other records first.
    pub(crate) begun: Vec<Begun>,
    pub(crate) clock: Clock,
    pub(crate) counts: RecordCounts,
    /// The numbers of the stored late records: the oldest and the next.
    pub(crate) asides: (u64, u64),
    /// The same for the results in the outbox.
    pub(crate) outbox: (u64, u64),
    /// The committed length of the sink file.
    pub(crate) file_bytes: u64,
    /// Whether a bounded source has been read to its end.
    pub(crate) has_ended: bool,
}

/// A source record that was applied in part; it may map to many entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Begun {
    /// The position update after its entries, which identifies it.
    before: Mark,
    taken: Taken,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Taken {
    entries: u64,
    /// How many windows of the next entry were applied.
    windows: usize,
}

/// A late record as it is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Aside {
    pub(crate) time: i64,
    /// The starts of the windows that it missed.
    pub(crate) windows: Vec<i64>,
    /// The record, possibly truncated.
    pub(crate) record: String,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) head: Head,
    machine: Machine,
    disorder_ms: i64,
    /// The progress within the current record, and how many of its entries to skip as already applied; `None` between
    /// records.
    at: Option<(Taken, u64)>,
    keeps_late: bool,
    asides: Vec<Aside>,
    /// Whether entries were applied since the last commit.
    has_taken: bool,
}

/// The changes of one atomic commit.
#[derive(Debug)]
pub(crate) struct Commit {
    pub(crate) changes: Changes,
    pub(crate) asides: Vec<Aside>,
}

impl Head {
    pub(crate) fn new(position: Position) -> Self {
        Self {
            number: 0,
            life: 0,
            position,
            begun: Vec::new(),
            clock: Clock::default(),
            counts: RecordCounts::default(),
            asides: (0, 0),
            outbox: (0, 0),
            file_bytes: 0,
            has_ended: false,
        }
    }
}

impl Run {
    /// Resumes from committed state.
    pub(crate) fn new(
        rules: Rules,
        keeps_late: bool,
        head: Head,
        cells: impl IntoIterator<Item = (CellKey, Cell)>,
    ) -> Self {
        let disorder_ms = rules.disorder_ms;
        let machine = Machine::new(rules, head.clock.clone(), cells);
        Self { head, machine, disorder_ms, at: None, keeps_late, asides: Vec::new(), has_taken: false }
    }

    /// Applies entries in order until none are left or a commit is due; returns whether one is due.
    ///
    /// # Errors
    /// If there are more groups than a worker can hold.
    pub(crate) fn take(&mut self, entries: &mut VecDeque<Entry>) -> Result<bool, TooMany> {
        while let Some(entry) = entries.front() {
            match entry {
                Entry::Passed(mark) => {
                    self.pass(&mark.clone());
                    entries.pop_front();
                    continue;
                }
                Entry::HasMore(split, has_more) => {
                    self.machine.clock.has_more(*split, *has_more, self.disorder_ms);
                    entries.pop_front();
                    continue;
                }
                Entry::Event(_) | Entry::Elsewhere(..) | Entry::Unread(_) => {}
            }
            let (mut taken, passed_over) = match self.at {
                Some(at) => at,
                None => self.begun(entries),
            };
            if passed_over > 0 {
                self.at = Some((taken, passed_over - 1));
                entries.pop_front();
                continue;
            }
            if !self.machine.settle() || self.is_full() {
                self.leave(entries, taken);
                return Ok(true);
            }
            match entry {
                Entry::Event(read) => {
                    let told = self.machine.take(&read.event, taken.windows)?;
                    if !told.late.is_empty() {
                        self.head.counts.late += 1;
                        if self.keeps_late {
                            self.asides.push(Aside::new(read, told.late));
                        }
                    }
                    if let Some(windows) = told.next {
                        taken.windows = windows;
                        self.leave(entries, taken);
                        return Ok(true);
                    }
                    self.head.counts.records += 1;
                    read.absent.iter().for_each(|field| self.head.counts.incomplete.add(field));
                }
                Entry::Unread(why) => {
                    self.head.counts.unread += 1;
                    self.head.counts.unread_by_reason.add(why);
                    self.head.counts.why = Some(why.clone());
                }
                Entry::Elsewhere(split, time) => self.machine.clock.pass(*split, *time, self.disorder_ms),
                Entry::Passed(_) | Entry::HasMore(..) => {}
            }
            self.at = Some((Taken { entries: taken.entries + 1, windows: 0 }, 0));
            entries.pop_front();
        }
        Ok(!self.machine.settle() || self.is_full())
    }

    /// The saved progress of the current record, and how many of its entries to skip.
    fn begun(&self, entries: &VecDeque<Entry>) -> (Taken, u64) {
        if self.head.begun.is_empty() {
            return (Taken::default(), 0);
        }
        let before = next_mark(entries);
        let begun = self.head.begun.iter().find(|begun| Some(&begun.before) == before);
        begun.map_or_else(Default::default, |begun| (begun.taken, begun.taken.entries))
    }

    /// Saves the progress within the current record, for a restart from the next commit.
    fn leave(&mut self, entries: &VecDeque<Entry>, taken: Taken) {
        self.at = Some((taken, 0));
        if taken == Taken::default() {
            return;
        }
        if let Some(before) = next_mark(entries) {
            self.head.begun.retain(|begun| begun.before != *before);
            self.head.begun.push(Begun { before: before.clone(), taken });
        }
    }

    fn pass(&mut self, mark: &Mark) {
        match (&self.head.position, mark) {
            (Position::Topic(at), Mark::Number(number)) => {
                self.head.counts.missing += number.saturating_sub(at.next);
            }
            // All changes up to here were applied, so any record that is still partial has been overwritten.
            (_, Mark::Token(_) | Mark::AllListed) => self.head.begun.clear(),
            _ => {}
        }
        self.head.position.pass(mark);
        self.head.begun.retain(|begun| begun.before != *mark);
        (self.at, self.has_taken) = (None, true);
    }

    /// Marks the end of input, which completes all windows. The following commits emit their results.
    pub(crate) fn end(&mut self) {
        self.has_taken = true;
        self.machine.clock.at_least(i64::MAX);
        self.head.has_ended = true;
    }

    /// Advances the watermark after `elapsed_ms` without a record.
    pub(crate) fn goes_on(&mut self, elapsed_ms: i64) {
        if let Some(latest) = self.machine.clock.latest() {
            self.machine.clock.at_least(latest.saturating_add(elapsed_ms).saturating_sub(self.disorder_ms));
        }
    }

    /// Whether there is something to commit.
    pub(crate) fn has_news(&self) -> bool {
        self.has_taken || self.machine.has_changes()
    }

    /// Takes the next commit and updates the checkpoint for it. If the commit fails, this run must be discarded.
    pub(crate) fn commit(&mut self) -> Commit {
        self.head.clock = self.machine.clock.clone();
        self.head.number += 1;
        self.has_taken = false;
        Commit { changes: self.machine.changes(), asides: std::mem::take(&mut self.asides) }
    }

    /// The number of cells in memory.
    pub(crate) fn open_cells(&self) -> usize {
        self.machine.open_cells()
    }

    fn is_full(&self) -> bool {
        const ASIDES_MAX: usize = 50;
        self.machine.is_full() || self.asides.len() >= ASIDES_MAX
    }
}

/// The position update that follows the current record's entries.
fn next_mark(entries: &VecDeque<Entry>) -> Option<&Mark> {
    entries.iter().find_map(|entry| if let Entry::Passed(mark) = entry { Some(mark) } else { None })
}

impl Aside {
    fn new(Read { event, fields, .. }: &Read, windows: Vec<i64>) -> Self {
        let mut record = serde_json::Value::Object(fields.0.clone()).to_string();
        record.truncate(record.floor_char_boundary(ASIDE_BYTES_MAX));
        Self { time: event.time, windows, record }
    }
}

#[cfg(test)]
mod tests;
