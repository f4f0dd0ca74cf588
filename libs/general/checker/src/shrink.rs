//! Makes a failing history small enough to be read, without making up a failure that was not there.
//!
//! Leaving any write out would: a value that was read would then have come from nowhere. So a step is taken
//! only where a failure of the smaller history is one of the larger too: reads are left out, as are other
//! keys, everything behind some moment, and [writes that no read saw](crate::unseen_writes); and what
//! another write answered is forgotten, after which it may have happened or not.
//! A history that is shrunk and fails all the same proves that the first one is wrong.
//!
//! The steps are those of delta debugging (Zeller and Hildebrandt, 2002): ever smaller runs of reads,
//! then of unseen writes, then whole processes,
//! then runs of any operations. Reads go first, because a write that was seen stays in the picture
//! even without its answer, and then takes a read to show that it happened.

use crate::stopwatch::Stopwatch;
use crate::unseen_writes::{find_unseen_writes, without_versions};
use crate::{Answer, End, Event, Failure, History, Item, Limits, Verdict, check};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many attempts there is time for at least: one may take so great a part of all the time.
const ATTEMPTS_MIN: u32 = 20;

/// A history of at most this many calls is readable as it is, so it keeps its versions.
const READABLE_CALLS_MAX: usize = 12;

/// What a call becomes in the smaller history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keep {
    /// It stays as it was.
    Whole,
    /// It constrains less: a read constrains nothing, and a write keeps only its invocation.
    Weakened,
    /// It is left out.
    Nothing,
}

/// A smaller history that fails as well, with its failure. It takes about as long as `limits` allow at the
/// most, and leaves the history as it is where nothing smaller was found in that time.
pub fn shrink(history: &History, failure: &Failure, limits: &Limits) -> (History, Failure) {
    let mut shrinking = Shrinking {
        started: Stopwatch::start(),
        found: (history.clone(), failure.clone()),
        keep: Vec::new(),
        source: History::new(),
        attempt: Limits { time: limits.time / 2, ..*limits },
        time: limits.time,
    };
    let steps: [fn(&mut Shrinking); 6] = [
        Shrinking::only_key,
        Shrinking::only_beginning,
        Shrinking::reads,
        Shrinking::unseen_writes,
        Shrinking::processes,
        |shrinking| shrinking.runs(&vec![true; shrinking.keep.len()], Keep::Weakened),
    ];
    for step in steps {
        if !shrinking.is_late() {
            shrinking.continue_from_found();
            step(&mut shrinking);
        }
    }
    shrinking.found
}

struct Shrinking {
    /// The smallest so far.
    found: (History, Failure),
    /// What `source` is made smaller from.
    source: History,
    /// For each of the source's calls what is kept of it in `found`.
    keep: Vec<Keep>,
    attempt: Limits,
    started: Stopwatch,
    time: Duration,
}

impl Shrinking {
    /// Leaves out all other keys, and of scans the items of others.
    fn only_key(&mut self) {
        let key = &self.found.1.key[..];
        let mut smaller = History::new();
        for entry in self.source.entries() {
            let concerns = match &entry.event {
                Event::Invoke(operation) => operation.key().is_none_or(|its| its == key),
                Event::Ok(_) | Event::Fail | Event::Info => smaller.pending(entry.process).is_some(),
            };
            if !concerns {
                continue;
            }
            let mut entry = entry.clone();
            if let Event::Ok(Answer::Items(items)) = &mut entry.event {
                items.retain(|item: &Item| item.key == key);
            }
            smaller.push(entry).expect("an operation is kept with its end or not at all");
        }
        // A long history needs its time even if it is easy.
        let needed = if self.adopt(smaller) { 2 * self.started.elapsed() } else { Duration::ZERO };
        self.attempt.time = needed.max(self.time / ATTEMPTS_MIN);
    }

    /// Leaves out everything behind the answer that nothing gets past.
    fn only_beginning(&mut self) {
        let (history, failure) = &self.found;
        let calls = history.calls();
        let Some(end) = calls[failure.core.stuck].completed else { return };
        let mut smaller = History::new();
        for entry in &history.entries()[..=end] {
            smaller.push(entry.clone()).expect("a beginning of a history is one");
        }
        self.adopt(smaller);
    }

    /// Makes `smaller` the smallest so far if it fails in time, and returns whether it does.
    fn adopt(&mut self, smaller: History) -> bool {
        let time = self.attempt.time.min(self.time.saturating_sub(self.started.elapsed()));
        let Verdict::NotLinearizable(failure) = check(&smaller, &Limits { time, ..self.attempt }) else {
            return false;
        };
        self.found = (smaller, failure);
        true
    }

    fn continue_from_found(&mut self) {
        self.source = self.found.0.clone();
        self.keep = vec![Keep::Whole; self.source.calls().len()];
    }

    fn reads(&mut self) {
        let is_read = Vec::from_iter(self.source.calls().iter().map(|call| call.operation.is_read()));
        // Often the read that does not fit is wrong by itself.
        let stuck = self.found.1.core.stuck;
        self.weaken(
            &Vec::from_iter((0..is_read.len()).filter(|&place| is_read[place] && place != stuck)),
            Keep::Nothing,
        );
        self.runs(&is_read, Keep::Nothing);
    }

    /// Leaves out writes that no read saw, unless the failure shows only in versions.
    fn unseen_writes(&mut self) {
        let is_of_key = |key: &[u8]| key == self.found.1.key;
        let has_one_key = self.source.entries().iter().all(|entry| match &entry.event {
            Event::Invoke(operation) => operation.key().is_none_or(is_of_key),
            _ => true,
        });
        let plain = without_versions(&self.source);
        let is_plain = plain.entries() == self.source.entries();
        if has_one_key && (is_plain || (self.keep.len() > READABLE_CALLS_MAX && self.adopt(plain))) {
            self.continue_from_found();
            if let Some(is_unseen) = find_unseen_writes(&self.source, || self.is_late()) {
                self.runs(&is_unseen, Keep::Nothing);
            }
        }
    }

    /// Weakens all that a process did, one after the other.
    fn processes(&mut self) {
        let mut places = BTreeMap::<u64, Vec<usize>>::new();
        for (place, call) in self.source.calls().iter().enumerate() {
            places.entry(self.source.entries()[call.invoked].process).or_default().push(place);
        }
        places.values().for_each(|places| self.weaken(places, Keep::Weakened));
    }

    /// Weakens runs of the chosen calls, half of all at first, at last single ones.
    fn runs(&mut self, chosen: &[bool], to: Keep) {
        let mut length = self.keep.len().div_ceil(2);
        while length > 0 && !self.is_late() {
            let whole: Vec<usize> = (0..self.keep.len())
                .filter(|&place| chosen[place] && self.keep[place] == Keep::Whole)
                .collect();
            let before = whole.len();
            for run in whole.chunks(length) {
                self.weaken(run, to);
            }
            let after = whole.iter().filter(|&&place| self.keep[place] == Keep::Whole).count();
            // Single ones are tried again as long as that helps: one may have depended on another.
            if length > 1 {
                length = length.div_ceil(2).min(after.max(1));
            } else if after == before {
                length = 0;
            }
        }
    }

    fn is_late(&self) -> bool {
        self.started.elapsed() >= self.time
    }

    /// Weakens these calls, if what is left fails in time.
    fn weaken(&mut self, places: &[usize], to: Keep) {
        if self.is_late() || places.iter().all(|&place| self.keep[place] == to) {
            return;
        }
        let mut keep = self.keep.clone();
        for &place in places {
            keep[place] = to;
        }
        if self.adopt(weakened(&self.source, &keep)) {
            self.keep = keep;
        }
    }
}

/// The history in which weakened reads are left out, and weakened writes have an unknown outcome.
fn weakened(history: &History, keep: &[Keep]) -> History {
    let mut kept = vec![Keep::Whole; history.entries().len()];
    for (call, &keep) in history.calls().iter().zip(keep).filter(|(_, keep)| **keep != Keep::Whole) {
        let had_no_effect = matches!(call.end, End::Failed | End::Answered(Answer::Mismatch { .. }));
        let keep = if call.operation.is_read() || had_no_effect { Keep::Nothing } else { keep };
        call.completed.into_iter().chain([call.invoked]).for_each(|place| kept[place] = keep);
    }
    let mut smaller = History::new();
    for (entry, keep) in history.entries().iter().zip(kept).filter(|(_, keep)| *keep != Keep::Nothing) {
        let mut entry = entry.clone();
        if keep == Keep::Weakened && !matches!(entry.event, Event::Invoke(_)) {
            entry.event = Event::Info;
        }
        smaller.push(entry).expect("an operation is kept with its end or not at all");
    }
    smaller
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, Operation};
    use proptest::prelude::*;

    /// Three clients of a correct register. Each step invokes, applies or completes one client's operation.
    fn correct_history(steps: Vec<(usize, u8, String)>) -> History {
        let (mut history, mut state) = (History::new(), None::<Vec<u8>>);
        let mut answers = [None, None, None];
        for (client, choice, text) in steps {
            let event = match (history.pending(client as u64), answers[client].take()) {
                (None, _) => Event::Invoke(match choice {
                    0..3 => Operation::put("k", text),
                    3 => Operation::append("k", text),
                    4 => Operation::delete("k"),
                    _ => Operation::get("k"),
                }),
                (Some(_), Some(answer)) => {
                    if choice == 0 {
                        Event::Info
                    } else {
                        Event::Ok(answer)
                    }
                }
                (Some(operation), None) => {
                    answers[client] = Some(apply(operation, &mut state));
                    continue;
                }
            };
            history.push(Entry { process: client as u64, time_ns: 0, node: None, event }).unwrap();
        }
        history
    }

    fn apply(operation: &Operation, state: &mut Option<Vec<u8>>) -> Answer {
        match operation {
            Operation::Put { value, .. } => *state = Some(value.clone()),
            Operation::Append { value, .. } => state.get_or_insert_default().extend(value),
            Operation::Delete { .. } => return Answer::deleted(state.take().is_some()),
            _ => return state.as_ref().map_or(Answer::Absent, |value| Answer::value(value, None)),
        }
        Answer::written(None)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        /// A correct history stays correct without any of its unseen writes.
        #[test]
        fn leaving_out_unseen_writes_makes_up_no_failure(
            steps in prop::collection::vec((0..3_usize, 0..7_u8, "[ab]{0,2}"), 0..50),
            mask: u64,
        ) {
            let plain = without_versions(&correct_history(steps));
            let is_unseen = find_unseen_writes(&plain, || false).unwrap();
            for mask in [mask, u64::MAX] {
                let is_kept = |place: usize| !is_unseen[place] || mask >> place & 1 == 0;
                let keep = (0..is_unseen.len()).map(|place| if is_kept(place) { Keep::Whole } else { Keep::Nothing });
                let smaller = weakened(&plain, &Vec::from_iter(keep));
                prop_assert!(check(&smaller, &Limits::default()).is_linearizable(), "{plain:?}");
            }
        }
    }
}
