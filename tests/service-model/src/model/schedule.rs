//! A schedule is never early while a majority of clocks is right, runs each time once, and continues after wrong clocks.

use super::{Span, Verdict};
use crate::timeline::Timeline;
use common::btree::CollectBTree;
use std::collections::BTreeMap;
use std::time::Duration;

/// How early a run may be: a clock that is off by less agrees with a right one.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// How long a wrong majority may still have an effect: nodes exchange their clocks, and runs that have begun end.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// What clients saw of one schedule that publishes a message in each run.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) period_ms: u64,
    /// The true wall time when the workloads started.
    pub(crate) origin_wall_ms: u64,
    /// Each read of the ended runs, in order. The last one follows the end of the last run.
    pub(crate) listings: Vec<(Span, Vec<Run>)>,
    /// The most messages that one subscriber received.
    pub(crate) messages: u64,
}

/// A run that has ended.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    /// The wall time at which it was due.
    pub(crate) due_ms: u64,
    /// `done`, `failed`, `missed` and so on. A missed run stands for all missed times before it.
    pub(crate) outcome: String,
    pub(crate) attempts: u64,
}

/// A run with the interval in which it ended: from the last read without it to the first read with it.
struct Sighting<'a> {
    run: &'a Run,
    ended: Span,
}

impl History {
    /// Whether a run that was due after the last fault has succeeded at its time.
    pub(crate) fn has_recovered(&self, faults_end: Duration) -> bool {
        self.sightings().values().any(|sighting| {
            let Sighting { run, ended } = sighting;
            let is_current = run.due_ms >= self.wall_ms(faults_end) && !self.is_early(sighting);
            run.outcome == "done" && ended.received >= faults_end && is_current
        })
    }

    fn wall_ms(&self, at: Duration) -> u64 {
        self.origin_wall_ms + at.as_millis() as u64
    }

    fn is_early(&self, sighting: &Sighting<'_>) -> bool {
        sighting.run.due_ms > self.wall_ms(sighting.ended.received + CLOCK_TOLERANCE)
    }

    /// All runs by their due times.
    fn sightings(&self) -> BTreeMap<u64, Sighting<'_>> {
        let (mut sightings, mut sent) = (BTreeMap::new(), Duration::ZERO);
        for (read, runs) in &self.listings {
            for run in runs {
                let ended = Span { sent, received: read.received };
                sightings.entry(run.due_ms).or_insert(Sighting { run, ended });
            }
            sent = read.sent;
        }
        sightings
    }
}

pub(crate) fn check(history: &History, timeline: &Timeline, faults_end: Duration) -> Verdict {
    let mut violations = Vec::new();
    let (sightings, mut punctual) = (history.sightings(), 0);
    let mut previous_due_ms = None;
    for (&due_ms, sighting) in &sightings {
        let Sighting { run, ended } = sighting;
        let due_s = (due_ms as f64 - history.origin_wall_ms as f64) / 1_000.0;
        if timeline.had_right_majority(ended.sent.saturating_sub(RECOVERY_TIME), ended.received) {
            punctual += 1;
            if history.is_early(sighting) {
                violations.push(format!("a run is early: due at {due_s:.3}s, {} at {ended}", run.outcome));
            }
        }
        if timeline.had_right_majority(Duration::ZERO, ended.received) {
            let follows_a_gap =
                previous_due_ms.is_some() && !sightings.contains_key(&(due_ms - history.period_ms));
            if follows_a_gap && run.outcome != "missed" {
                violations.push(format!("the time before the run due at {due_s:.3}s was left out"));
            }
            previous_due_ms = Some(due_ms);
        }
    }
    violations.extend(check_once(history, sightings.values().map(|sighting| sighting.run.attempts).sum()));
    if !history.has_recovered(faults_end) {
        violations.push(format!("the schedule is silent after all clocks are right again at {faults_end:?}"));
    }
    Verdict::from_iter(violations)
        .with_count("runs while a majority of clocks was right", punctual, 1)
        .with_count("messages of runs", history.messages as usize, 1)
}

/// A time that runs twice is listed twice, or replaces its first record and publishes more messages than the records explain.
fn check_once(history: &History, attempts: u64) -> Option<String> {
    for (read, runs) in &history.listings {
        if runs.iter().map(|run| run.due_ms).collect_set().len() < runs.len() {
            return Some(format!("a time ran twice: the read at {read} lists it twice"));
        }
    }
    let messages = history.messages;
    (messages > attempts)
        .then(|| format!("a time ran twice: {attempts} attempts published {messages} messages"))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::*;
    use super::*;
    use crate::cluster::Fault;

    const ORIGIN_MS: u64 = 1_000_000;
    const DAY_S: u64 = 86_400;

    /// A history with a period of 2 s. Each pair says when a run was first listed and when it was due, in seconds.
    fn history(runs: &[(u64, u64)]) -> History {
        let run = |(_, due_s): &(u64, u64)| Run {
            due_ms: ORIGIN_MS + due_s * 1_000,
            outcome: "done".into(),
            attempts: 1,
        };
        let listing = |index: usize| {
            let listed_ms = runs[index].0 * 1_000;
            (span(listed_ms, listed_ms + 10), runs[..=index].iter().map(run).collect())
        };
        let listings = (0..runs.len()).map(listing).collect();
        History { period_ms: 2_000, origin_wall_ms: ORIGIN_MS, listings, messages: runs.len() as u64 }
    }

    /// Checks a run in which one clock is always wrong, and a second one from 5 s until the faults end at 8 s.
    fn check_history(history: &History) -> Verdict {
        let mut timeline = Timeline::new(vec![7, 0, 0]);
        timeline.record(ms(5_000), Fault::SetClock { node: 1, offset_ms: 7 });
        timeline.record(ms(8_000), Fault::SetClock { node: 1, offset_ms: 0 });
        check(history, &timeline, ms(8_000))
    }

    /// A run may be early only while a majority of clocks is wrong, or shortly after.
    #[test]
    fn an_early_run_is_rejected() {
        assert_accepts(&check_history(&history(&[(2, 2), (4, 4), (6, DAY_S), (10, 10)])));
        assert_rejects(&check_history(&history(&[(2, 2), (4, DAY_S), (10, 10)])), "early");
        assert_rejects(&check_history(&history(&[(2, 2), (40, 40), (42, DAY_S)])), "early");
    }

    /// A schedule that stays silent after the clocks are right again is a violation.
    #[test]
    fn silence_is_rejected() {
        assert_rejects(&check_history(&history(&[(2, 2), (6, DAY_S), (9, DAY_S + 2)])), "silent");
    }

    /// A time that runs twice or is left out is a violation.
    #[test]
    fn repeated_and_forgotten_times_are_rejected() {
        assert_rejects(&check_history(&history(&[(2, 2), (3, 2), (10, 10)])), "lists it twice");
        assert_rejects(&check_history(&History { messages: 3, ..history(&[(2, 2), (10, 10)]) }), "ran twice");
        assert_rejects(&check_history(&history(&[(0, 0), (4, 4), (10, 10)])), "left out");
    }
}
