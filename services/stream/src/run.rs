//! A job's way through its input. Pure: entries of the source go in, in their order, and commits come out, each with how far it has
//! got. Whoever goes on from a commit is given the source's entries from its position on again, and passes over what was taken.

use crate::clock::Clock;
use crate::counts::RecordCounts;
use crate::fields::Fields;
use crate::machine::{Cell, CellKey, Changes, Event, Machine, Rules, TooMany};
use crate::position::{Mark, Position};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Late records that are put aside take at most so much of a commit each, in bytes.
const ASIDE_BYTES_MAX: usize = 4 << 10;

/// What comes out of a source and its map.
#[derive(Clone, Debug)]
pub(crate) enum Entry {
    Event(Box<Read>),
    /// A record of another part's, of which only the split and the time matter.
    Elsewhere(u32, i64),
    /// A record that cannot be read, and why.
    Unread(String),
    /// Everything before this is taken.
    Passed(Mark),
    /// Whether a part of the source has more for now.
    HasMore(u32, bool),
}

/// A record that can be counted.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) event: Event,
    /// What it was, for those that are put aside.
    pub(crate) fields: Fields,
    /// The fields of aggregates that it lacks.
    pub(crate) absent: Vec<String>,
}

/// What a job has committed beside its cells.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// How often the job has committed. Cells that say more were written for a commit that never came.
    pub(crate) number: u64,
    /// Drawn when the job began: one that is removed and begins anew is another to those who get its results.
    #[serde(default)]
    pub(crate) life: u64,
    pub(crate) position: Position,
    /// Records that were taken in part, because a commit had no room for more. A source without an order of its own may give others
    /// first when it is asked again.
    pub(crate) begun: Vec<Begun>,
    pub(crate) clock: Clock,
    pub(crate) counts: RecordCounts,
    /// The numbers of what was put aside: the first that is still there, and the next one.
    pub(crate) asides: (u64, u64),
    /// The same of results on their way to a topic or a file.
    pub(crate) outbox: (u64, u64),
    /// How long the file is that results go to.
    pub(crate) file_bytes: u64,
    /// Whether the source has been read to the end that was set for it.
    pub(crate) has_ended: bool,
}

/// How far a record was taken: it may have become many.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Begun {
    /// What follows its entries, by which it is known.
    before: Mark,
    taken: Taken,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Taken {
    entries: u64,
    /// Of the next entry.
    windows: usize,
}

/// A late record, as it is put aside.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Aside {
    pub(crate) time: i64,
    /// The beginnings of the windows that it is missing in.
    pub(crate) windows: Vec<i64>,
    /// The record, or its beginning.
    pub(crate) record: String,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) head: Head,
    machine: Machine,
    disorder_ms: i64,
    /// How far the record is taken whose entries come now, and how many of them are passed over because they were taken before;
    /// `None` between two.
    at: Option<(Taken, u64)>,
    keeps_late: bool,
    asides: Vec<Aside>,
    /// Whether entries were taken since the last commit.
    has_taken: bool,
}

/// What is to be committed at once.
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
    /// Goes on from what was committed.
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

    /// Takes entries, the first first, until there are none left or a commit is due, and says whether one is.
    ///
    /// # Errors
    /// Where there are more groups than a worker can hold.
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

    /// How far the record was taken already whose entries come now, and so how many of them are passed over.
    fn begun(&self, entries: &VecDeque<Entry>) -> (Taken, u64) {
        if self.head.begun.is_empty() {
            return (Taken::default(), 0);
        }
        let before = next_mark(entries);
        let begun = self.head.begun.iter().find(|begun| Some(&begun.before) == before);
        begun.map_or_else(Default::default, |begun| (begun.taken, begun.taken.entries))
    }

    /// Notes how far a record is taken, for who goes on with it after the next commit.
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
            // All that was told up to here is taken: what is still begun was replaced meanwhile.
            (_, Mark::Token(_) | Mark::AllListed) => self.head.begun.clear(),
            _ => {}
        }
        self.head.position.pass(mark);
        self.head.begun.retain(|begun| begun.before != *mark);
        (self.at, self.has_taken) = (None, true);
    }

    /// Nothing more comes: all windows are complete. They are told with the next commits, until none is due.
    pub(crate) fn end(&mut self) {
        self.has_taken = true;
        self.machine.clock.at_least(i64::MAX);
        self.head.has_ended = true;
    }

    /// Time goes on, although no record has said so for `elapsed_ms`.
    pub(crate) fn goes_on(&mut self, elapsed_ms: i64) {
        if let Some(latest) = self.machine.clock.latest() {
            self.machine.clock.at_least(latest.saturating_add(elapsed_ms).saturating_sub(self.disorder_ms));
        }
    }

    /// Whether there is something to commit.
    pub(crate) fn has_news(&self) -> bool {
        self.has_taken || self.machine.has_changes()
    }

    /// What is to be committed now, with the head as it is then. Where that fails this run is given up.
    pub(crate) fn commit(&mut self) -> Commit {
        self.head.clock = self.machine.clock.clone();
        self.head.number += 1;
        self.has_taken = false;
        Commit { changes: self.machine.changes(), asides: std::mem::take(&mut self.asides) }
    }

    /// How many groups and windows are held.
    pub(crate) fn open_cells(&self) -> usize {
        self.machine.open_cells()
    }

    fn is_full(&self) -> bool {
        const ASIDES_MAX: usize = 50;
        self.machine.is_full() || self.asides.len() >= ASIDES_MAX
    }
}

/// What is passed once the entries before it are taken.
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
