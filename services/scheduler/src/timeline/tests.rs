//! Schedules under a wall clock that steps, with true time as cluster time.

use super::*;
use crate::model::{RunTaskResult, StopReason};
use crate::schedule::{MessageTarget, MissedRunPolicy, OverlapPolicy, RunTarget, Schedule};
use common::btree::CollectBTree;
use proptest::prelude::*;
use std::collections::BTreeSet;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Midnight of a day in 2030.
const START: u64 = 22_000 * DAY;

/// One schedule and its driver.
struct ScheduleSimulation {
    schedule: Schedule,
    state: ScheduleState,
    timeline: WallClockHistory,
    cluster_ms: u64,
    offset_ms: i64,
    stepped_at_ms: Option<u64>,
    /// Whether a run ends at the next decision.
    runs_end: bool,
    /// The started runs: their start in minutes since the beginning, and their ids.
    runs: Vec<(u64, String)>,
}

fn signed(ms: u64) -> i64 {
    ms.try_into().unwrap()
}

fn cron(expression: &str) -> ScheduleTrigger {
    ScheduleTrigger::Cron { cron: expression.to_owned(), zone: "UTC".to_owned() }
}

impl ScheduleSimulation {
    /// A schedule that is made while the clock is off by `offset_ms`.
    fn new(when: ScheduleTrigger, missed: MissedRunPolicy, offset_ms: i64) -> Self {
        let target = RunTarget::Message(MessageTarget { topic: "t".into(), payload: None });
        let schedule = Schedule { overlap: OverlapPolicy::Allow, missed, ..Schedule::new(when, target) };
        let time = ClusterTime::new(START, START, offset_ms);
        let state = ScheduleState::new(time.agreed_unix_ms());
        let timeline = WallClockHistory::new(&state, time);
        let (cluster_ms, runs) = (START, Vec::new());
        Self { schedule, state, timeline, cluster_ms, offset_ms, stepped_at_ms: None, runs_end: true, runs }
    }

    fn set_clock(&mut self, offset_ms: i64) {
        if offset_ms > self.offset_ms {
            self.stepped_at_ms = Some(self.cluster_ms + 1);
        }
        self.offset_ms = offset_ms;
    }

    /// Advances time and returns the minutes at which runs started.
    fn run_for(&mut self, duration_ms: u64) -> Vec<u64> {
        let before = self.runs.len();
        for _ in 0..duration_ms / MINUTE {
            self.cluster_ms += MINUTE;
            while self.decide() {}
        }
        self.runs[before..].iter().map(|(minute, _)| *minute).collect()
    }

    /// Makes one decision; whether it changed the state.
    fn decide(&mut self) -> bool {
        let time = ClusterTime::new(self.cluster_ms, self.cluster_ms, self.offset_ms);
        let (before, when) = (self.state.clone(), &self.schedule.when);
        self.timeline.adjust_to_wall_time(
            &mut self.state,
            when,
            TimeWithLastStep { time, stepped_at_ms: self.stepped_at_ms },
        );
        self.timeline.rewind_if_far_ahead(&mut self.state, when, time.agreed_unix_ms());
        let times = UnskippedDueTimes::new(
            ParsedTrigger::new(when, self.state.since_ms).unwrap(),
            self.timeline.clone(),
        );
        let done = RunTaskResult { is_done: true, code: None, attempts: 1, why: String::new() };
        let fate = |_: &_| self.runs_end.then(|| done.clone());
        self.state = self.state.decide_next_state(&self.schedule, &times, time.agreed_unix_ms(), fate).state;
        let begun = self
            .state
            .runs
            .iter()
            .filter(|run| self.runs_end || before.runs.iter().all(|old| old.id != run.id));
        self.runs.extend(begun.map(|run| ((self.cluster_ms - START) / MINUTE, run.id.clone())));
        self.state != before
    }

    fn assert_distinct_names(&self) {
        let names: BTreeSet<&String> = self.runs.iter().map(|(_, id)| id).collect_set();
        assert_eq!(names.len(), self.runs.len(), "{:?}", self.runs);
    }

    /// The times for which runs began more than once.
    fn repeated(&self) -> Vec<&str> {
        let (times, mut seen) =
            (self.runs.iter().map(|(_, id)| &id[..format_run_id(0).len()]), BTreeSet::new());
        times.filter(|time| !seen.insert(*time)).collect()
    }
}

/// After the clock was a day ahead, a schedule runs at its next proper time, under a name that its early run did not have.
#[test]
fn a_schedule_resumes_when_the_clock_comes_back() {
    for missed in [MissedRunPolicy::Once, MissedRunPolicy::All, MissedRunPolicy::Skip] {
        let mut simulation = ScheduleSimulation::new(cron("0 * * * *"), missed, 0);
        assert_eq!(simulation.run_for(90 * MINUTE), [60]);
        simulation.set_clock(signed(DAY));
        simulation.run_for(HOUR);
        simulation.set_clock(0);
        let hours: Vec<u64> = (3..=27).map(|hour| hour * 60).collect();
        assert_eq!(simulation.run_for(25 * HOUR), hours, "{missed:?}");
        simulation.assert_distinct_names();
    }
}

/// A schedule that was made while the clock was ahead runs at its proper times once the clock is corrected.
#[test]
fn a_schedule_made_under_a_wrong_clock_is_not_silent() {
    let mut simulation = ScheduleSimulation::new(cron("*/10 * * * *"), MissedRunPolicy::Once, signed(DAY));
    simulation.run_for(15 * MINUTE);
    simulation.set_clock(0);
    assert_eq!(simulation.run_for(20 * MINUTE), [20, 30]);
}

/// A step back of up to an hour repeats no time.
#[test]
fn a_small_step_back_repeats_nothing() {
    for step_ms in [2_000, MINUTE, 5 * MINUTE, HOUR] {
        let mut simulation = ScheduleSimulation::new(cron("* * * * *"), MissedRunPolicy::All, 0);
        simulation.run_for(2 * HOUR);
        simulation.set_clock(-signed(step_ms));
        simulation.run_for(2 * HOUR);
        assert_eq!(simulation.repeated(), [""; 0], "{step_ms}");
        assert_eq!(simulation.runs.len() as u64, (4 * HOUR - step_ms) / MINUTE, "{step_ms}");
    }
}

/// Steps back that are small each and large together repeat no time.
#[test]
fn many_small_steps_back_repeat_nothing() {
    let mut simulation = ScheduleSimulation::new(cron("* * * * *"), MissedRunPolicy::All, 0);
    simulation.run_for(HOUR);
    for step in 1..=5 {
        simulation.set_clock(-signed(step * MINUTE));
        while simulation.decide() {}
    }
    assert_eq!(simulation.run_for(7 * MINUTE), [66, 67]);
}

/// A clock that is a day behind for a while repeats no time, neither then nor when it comes back.
#[test]
fn a_clock_that_was_behind_repeats_nothing() {
    for age_ms in [HOUR, 2 * DAY] {
        let mut simulation = ScheduleSimulation::new(cron("*/10 * * * *"), MissedRunPolicy::All, 0);
        simulation.run_for(age_ms);
        simulation.set_clock(-signed(DAY));
        simulation.run_for(25 * MINUTE);
        simulation.set_clock(0);
        assert_eq!(simulation.run_for(35 * MINUTE).len(), 6, "two are made up, four are on time");
        assert_eq!(simulation.repeated(), [""; 0]);
    }
}

/// A clock that was ahead for longer than it was off keeps a schedule silent for an hour at most when it is corrected.
#[test]
fn silence_ends_with_the_probation() {
    let mut simulation = ScheduleSimulation::new(cron("*/30 * * * *"), MissedRunPolicy::Once, signed(DAY));
    simulation.run_for(2 * DAY);
    simulation.set_clock(0);
    assert_eq!(simulation.run_for(2 * HOUR), [2 * DAY / MINUTE + 90, 2 * DAY / MINUTE + 120]);
}

/// A schedule that an older release decided a day ahead, without a timeline, continues.
#[test]
fn a_state_that_is_ahead_is_repaired() {
    for when in [cron("*/10 * * * *"), ScheduleTrigger::Every { every_ms: 10 * MINUTE }] {
        let mut simulation = ScheduleSimulation::new(when, MissedRunPolicy::Once, 0);
        simulation.state.decided_ms += DAY;
        assert_eq!(simulation.run_for(25 * MINUTE).len(), 2);
    }
}

/// The times of an interval that fall into an outage, in which cluster time stands still, are missed and made up.
#[test]
fn an_outage_is_no_step() {
    let mut simulation =
        ScheduleSimulation::new(ScheduleTrigger::Every { every_ms: 10 * MINUTE }, MissedRunPolicy::All, 0);
    simulation.offset_ms = signed(HOUR);
    assert_eq!(simulation.run_for(10 * MINUTE), [1, 1, 1, 1, 1, 1, 10]);
}

/// A run's deadline passes after its duration, whichever way the clock steps meanwhile.
#[test]
fn deadlines_ignore_steps() {
    for offset_ms in [signed(DAY), -signed(DAY)] {
        let mut simulation = ScheduleSimulation::new(cron("@yearly"), MissedRunPolicy::Skip, 0);
        (simulation.schedule.deadline_ms, simulation.runs_end) = (Some(10 * MINUTE), false);
        simulation.state = simulation.state.with_unscheduled_run(&simulation.schedule, "manual", START).state;
        simulation.set_clock(offset_ms);
        simulation.run_for(9 * MINUTE);
        assert_eq!(simulation.state.runs[0].ending, None);
        simulation.run_for(MINUTE);
        assert_eq!(simulation.state.runs[0].ending, Some(StopReason::Late));
    }
}

/// A timeline is stored in this form.
#[test]
fn the_stored_form_is_stable() {
    let stored = r#"{"offset_ms":-1,"offset_since_ms":2,"period_from_ms":3,"periods":[{"from_ms":4,"until_ms":5,"offset_ms":6}],"probation_until_ms":7,"rewinds":8,"named_until_ms":9}"#;
    assert_eq!(
        serde_json::to_string(&serde_json::from_str::<WallClockHistory>(stored).unwrap()).unwrap(),
        stored
    );
}

/// Offsets from seconds to years, each with the minutes for which it lasts.
fn steps() -> impl Strategy<Value = Vec<(i64, u64)>> {
    let sizes = prop::sample::select(vec![0, 2_000, MINUTE, 7 * MINUTE, 2 * HOUR, DAY, 3_650 * DAY]);
    let offset = (sizes, prop::sample::select(vec![-1, 1])).prop_map(|(size, sign)| signed(size) * sign);
    prop::collection::vec((offset, 1_u64..20), 1..20)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    /// An interval keeps its pace through any steps, each run has its own name, and the timeline stays bounded.
    #[test]
    fn intervals_ignore_steps(steps in steps()) {
        let mut simulation = ScheduleSimulation::new(ScheduleTrigger::Every { every_ms: 3 * MINUTE }, MissedRunPolicy::All, 0);
        let mut minutes = Vec::new();
        for (offset_ms, duration) in &steps {
            simulation.set_clock(*offset_ms);
            minutes.extend(simulation.run_for(duration * MINUTE));
        }
        let total: u64 = steps.iter().map(|(_, duration)| duration).sum();
        prop_assert_eq!(minutes, (1..=total / 3).map(|run| run * 3).collect::<Vec<_>>());
        prop_assert!(simulation.timeline.periods.len() <= PERIODS_MAX);
        simulation.assert_distinct_names();
    }
}
