//! The scheduler's pure decision logic: from a schedule's state and the current time, it computes the next state and the
//! runs that have ended.
//!
//! Each decision about a due time is one conditional change of the state. A node that decides later, or by another clock,
//! finds the state changed and starts over, so each time is decided once.

use crate::schedule::{MissedRunPolicy, OverlapPolicy, Schedule};
use crate::times::format_run_id;
use common::btree::CollectBTree;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A due time counts as missed after this many ms. Until then, a node that takes over starts the run late.
pub(crate) const LATE_MS: u64 = 60_000;

/// The times at which a schedule is due.
pub(crate) trait DueTimes {
    /// The first one after `after_ms`.
    fn next_due_ms(&self, after_ms: u64) -> Option<u64>;

    /// The name of the run that is due at `at_ms`.
    fn run_id(&self, at_ms: u64) -> String;
}

/// The maximum number of due times decided in one change.
const TIMES_AT_ONCE: usize = 1_000;

/// The maximum number of queued runs; further ones are skipped.
const QUEUE_MAX: usize = 100;

/// The mutable state of a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "State")]
pub struct ScheduleState {
    /// When the schedule was created, in ms since 1970. An interval counts from here, so for intervals this moves with steps
    /// of wall time.
    pub since_ms: u64,
    /// All due times up to this one are decided. Earlier times recur only after a large backward step of wall time.
    pub decided_ms: u64,
    /// Whether due times are skipped.
    #[serde(default)]
    pub is_paused: bool,
    /// Runs that have not ended, the oldest first.
    #[serde(default)]
    pub runs: Vec<UnfinishedRun>,
}

/// A run that has not ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Run")]
pub struct UnfinishedRun {
    /// The run's id: its due time, with a suffix if something other than the schedule's times started it.
    pub id: String,
    /// That time, in ms since 1970. It moves with steps of wall time, and so does the deadline.
    pub at_ms: u64,
    /// Whether it is queued behind an earlier run.
    #[serde(default)]
    pub is_waiting: bool,
    /// Why it is being stopped early.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<StopReason>,
}

/// Why a run is stopped early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "Ending")]
pub enum StopReason {
    /// The next run replaces it.
    Replaced,
    /// Its deadline has passed.
    Late,
    /// A user cancelled it.
    Cancelled,
}

/// A run that has ended, or never started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "EndedRun")]
pub struct EndedRun {
    /// See [`UnfinishedRun::id`].
    pub id: String,
    /// See [`UnfinishedRun::at_ms`].
    pub at_ms: u64,
    /// When its end was recorded, in ms since 1970.
    pub ended_ms: u64,
    /// How it ended.
    pub outcome: RunOutcome,
    /// The program's exit code, or the HTTP response's status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<i64>,
    /// The number of attempts.
    #[serde(default)]
    pub attempts: u32,
    /// Human-readable details.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

impl EndedRun {
    /// Whether the run was dispatched: skipped and missed runs have no task.
    pub(crate) fn was_dispatched(&self) -> bool {
        !matches!(self.outcome, RunOutcome::Skipped | RunOutcome::Missed)
    }
}

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "Outcome")]
pub enum RunOutcome {
    /// It succeeded.
    Done,
    /// It failed and will not be retried.
    Failed,
    /// A user cancelled it.
    Cancelled,
    /// The next run replaced it.
    Replaced,
    /// It was skipped because the previous run had not ended.
    Skipped,
    /// It was due while no run could start, and is not caught up.
    Missed,
}

/// The result of a submitted run's task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunTaskResult {
    pub(crate) is_done: bool,
    pub(crate) code: Option<i64>,
    pub(crate) attempts: u32,
    pub(crate) why: String,
}

/// The result of a decision: the next state and the ended runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScheduleDecision {
    pub(crate) state: ScheduleState,
    /// The runs to add to the history.
    pub(crate) ended: Vec<EndedRun>,
}

impl UnfinishedRun {
    pub(crate) fn new(id: String, at_ms: u64) -> Self {
        Self { id, at_ms, is_waiting: false, ending: None }
    }

    /// The run's deadline, if the schedule sets one.
    fn run_deadline_ms(&self, schedule: &Schedule) -> Option<u64> {
        self.at_ms.checked_add(schedule.deadline_ms?)
    }

    pub(crate) fn is_late(&self, schedule: &Schedule, now_ms: u64) -> bool {
        self.run_deadline_ms(schedule).is_some_and(|deadline| deadline <= now_ms)
    }

    fn into_skipped(self, outcome: RunOutcome, why: String, now_ms: u64) -> EndedRun {
        EndedRun { id: self.id, at_ms: self.at_ms, ended_ms: now_ms, outcome, code: None, attempts: 0, why }
    }

    /// Converts the run to its history record.
    fn into_ended(self, fate: RunTaskResult, now_ms: u64) -> EndedRun {
        let RunTaskResult { is_done, code, attempts, mut why } = fate;
        let outcome = match self.ending {
            // The run finished before it could be stopped.
            _ if is_done => RunOutcome::Done,
            Some(StopReason::Replaced) => RunOutcome::Replaced,
            Some(StopReason::Cancelled) => RunOutcome::Cancelled,
            Some(StopReason::Late) => {
                why = match (self.is_waiting, attempts) {
                    (true, _) => "timed out: its deadline passed while it waited for an earlier run",
                    (false, 0) => "timed out: its deadline passed while it was waiting for a worker",
                    (false, _) => "timed out: its deadline has passed",
                }
                .to_owned();
                RunOutcome::Failed
            }
            None => RunOutcome::Failed,
        };
        EndedRun { id: self.id, at_ms: self.at_ms, ended_ms: now_ms, outcome, code, attempts, why }
    }
}

impl ScheduleState {
    /// The state of a new schedule; earlier times do not count as missed.
    pub(crate) fn new(now_ms: u64) -> Self {
        Self { since_ms: now_ms, decided_ms: now_ms, ..Self::default() }
    }

    /// The state after pausing or resuming. Times during the pause do not count as missed.
    pub(crate) fn with_paused(&self, is_paused: bool, now_ms: u64) -> Self {
        let goes_on = self.is_paused && !is_paused;
        let decided_ms = if goes_on { self.decided_ms.max(now_ms) } else { self.decided_ms };
        Self { is_paused, decided_ms, ..self.clone() }
    }

    /// When the next decision is due, unless a run ends earlier.
    pub(crate) fn next_decision_ms(&self, schedule: &Schedule, times: &impl DueTimes) -> Option<u64> {
        let due = if self.is_paused { None } else { times.next_due_ms(self.decided_ms) };
        let going = self.runs.iter().filter(|run| run.ending.is_none());
        let late = going.filter_map(|run| run.run_deadline_ms(schedule)).min();
        due.into_iter().chain(late).min()
    }

    /// Computes the next decision. `fate` returns the result of a submitted run that has ended.
    pub(crate) fn decide_next_state(
        &self,
        schedule: &Schedule,
        times: &impl DueTimes,
        now_ms: u64,
        fate: impl Fn(&UnfinishedRun) -> Option<RunTaskResult>,
    ) -> ScheduleDecision {
        let mut next =
            ScheduleDecision { state: Self { runs: Vec::new(), ..self.clone() }, ended: Vec::new() };
        for run in self.runs.iter().cloned() {
            match (fate(&run).filter(|_| !run.is_waiting), run.ending) {
                (Some(fate), _) => next.ended.push(run.into_ended(fate, now_ms)),
                (None, Some(_)) if run.is_waiting => {
                    next.ended.push(run.into_ended(RunTaskResult::default(), now_ms))
                }
                (None, _) => next.state.runs.push(run),
            }
        }
        for run in &mut next.state.runs {
            if run.ending.is_none() && run.is_late(schedule, now_ms) {
                run.ending = Some(StopReason::Late);
            }
        }
        next.decide_due_times(schedule, times, now_ms);
        next.start_next_queued();
        next
    }

    /// Adds an unscheduled run, unless one with that id exists.
    pub(crate) fn with_unscheduled_run(
        &self,
        schedule: &Schedule,
        id: &str,
        now_ms: u64,
    ) -> ScheduleDecision {
        let mut next = ScheduleDecision { state: self.clone(), ended: Vec::new() };
        if self.runs.iter().all(|run| run.id != id) {
            next.add_run(schedule, UnfinishedRun::new(id.to_owned(), now_ms), true, now_ms);
            next.start_next_queued();
        }
        next
    }
}

impl ScheduleDecision {
    /// Accounts for runs of the state `before` that no worker has started. A run skipped behind one of them gives that
    /// reason. With [`QUEUE_MAX`] of them, later times are skipped under any overlap policy, unless the schedule catches up
    /// on every time.
    pub(crate) fn account_for_unstarted(
        mut self,
        schedule: &Schedule,
        before: &ScheduleState,
        is_unstarted: impl Fn(&UnfinishedRun) -> bool,
        now_ms: u64,
    ) -> Self {
        if let Some(first) = self.state.runs.first().filter(|run| is_unstarted(run)) {
            for skipped in self.ended.iter_mut().filter(|ended| ended.outcome == RunOutcome::Skipped) {
                skipped.why = format!("{} was still waiting for a worker", first.id);
            }
        }
        let unstarted = self.state.runs.iter().filter(|run| is_unstarted(run)).count();
        if unstarted >= QUEUE_MAX && schedule.missed != MissedRunPolicy::All {
            let earlier: BTreeSet<&str> = before.runs.iter().map(|run| &*run.id).collect_set();
            for run in self.state.runs.extract_if(.., |run| !earlier.contains(&*run.id)) {
                let why = format!("{unstarted} runs were still waiting for a worker");
                self.ended.push(run.into_skipped(RunOutcome::Skipped, why, now_ms));
            }
        }
        self
    }

    /// Decides the times that are due.
    fn decide_due_times(&mut self, schedule: &Schedule, times: &impl DueTimes, now_ms: u64) {
        if self.state.is_paused {
            return;
        }
        let mut due = Vec::new();
        while let Some(next) = times.next_due_ms(due.last().copied().unwrap_or(self.state.decided_ms))
            && next <= now_ms
            && due.len() < TIMES_AT_ONCE
        {
            due.push(next);
        }
        let Some(last) = due.last().copied() else { return };
        self.state.decided_ms = last;
        let missed = due.partition_point(|at_ms| at_ms + LATE_MS < now_ms);
        let (missed, timely) = due.split_at(missed);
        // If more times were missed than one change decides, only the very last one is caught up.
        let is_last = times.next_due_ms(last).is_none_or(|next| next + LATE_MS >= now_ms);
        let is_queue_full = schedule.overlap != OverlapPolicy::Allow && self.state.runs.len() > QUEUE_MAX;
        if !is_last && (schedule.missed != MissedRunPolicy::All || is_queue_full) {
            return self.skip_to_last_missed(times, (due[0], last), now_ms);
        }
        let made_up = match schedule.missed {
            MissedRunPolicy::All => missed.len(),
            MissedRunPolicy::Once => missed.len().min(1),
            MissedRunPolicy::Skip => 0,
        };
        let (passed, made_up) = missed.split_at(missed.len() - made_up);
        if let Some((first, last)) = passed.first().zip(passed.last()) {
            let why = match passed.len() {
                1 => "nothing could be begun then".to_owned(),
                count => format!("{count} times from {} to {}", format_run_id(*first), format_run_id(*last)),
            };
            self.ended.push(UnfinishedRun::new(times.run_id(*last), *last).into_skipped(
                RunOutcome::Missed,
                why,
                now_ms,
            ));
        }
        for at_ms in made_up {
            self.add_run(schedule, UnfinishedRun::new(times.run_id(*at_ms), *at_ms), true, now_ms);
        }
        // Several times are due together only because no run could start at the first of them.
        let waits = due.len() > 1 && schedule.missed == MissedRunPolicy::All;
        for at_ms in timely {
            self.add_run(schedule, UnfinishedRun::new(times.run_id(*at_ms), *at_ms), waits, now_ms);
        }
    }

    /// Marks the times from `first_ms` up to, but excluding, the last missed one as missed in one change; `counted_ms` is
    /// the last time counted. After a step of years, iterating over them would stall the schedule for hours.
    fn skip_to_last_missed(
        &mut self,
        times: &impl DueTimes,
        (first_ms, counted_ms): (u64, u64),
        now_ms: u64,
    ) {
        // The time after `low_ms` is missed, the one after `high_ms` is not.
        let (mut low_ms, mut high_ms) = (counted_ms, now_ms);
        while high_ms - low_ms > 1 {
            let middle_ms = low_ms.midpoint(high_ms);
            match times.next_due_ms(middle_ms).is_some_and(|next_ms| next_ms + LATE_MS < now_ms) {
                true => low_ms = middle_ms,
                false => high_ms = middle_ms,
            }
        }
        self.state.decided_ms = low_ms;
        let why = format!(
            "{TIMES_AT_ONCE} times or more from {} until before {}",
            format_run_id(first_ms),
            format_run_id(high_ms)
        );
        self.ended.push(UnfinishedRun::new(times.run_id(counted_ms), counted_ms).into_skipped(
            RunOutcome::Missed,
            why,
            now_ms,
        ));
    }

    /// Adds a run according to the overlap policy. With `waits`, the run is queued instead of skipped, because it is a
    /// catch-up or unscheduled run.
    fn add_run(&mut self, schedule: &Schedule, run: UnfinishedRun, waits: bool, now_ms: u64) {
        let runs = &mut self.state.runs;
        if runs.is_empty() || schedule.overlap == OverlapPolicy::Allow {
            runs.push(run);
            return;
        }
        let overlap = if waits { OverlapPolicy::Queue } else { schedule.overlap };
        match overlap {
            OverlapPolicy::Skip => {
                let why = format!("{} had not ended", runs[0].id);
                self.ended.push(run.into_skipped(RunOutcome::Skipped, why, now_ms));
            }
            _ if runs.len() > QUEUE_MAX => {
                self.ended.push(run.into_skipped(
                    RunOutcome::Skipped,
                    "too many wait already".to_owned(),
                    now_ms,
                ));
            }
            _ => {
                if overlap == OverlapPolicy::Replace {
                    runs.iter_mut().for_each(|run| run.ending = run.ending.or(Some(StopReason::Replaced)));
                }
                runs.push(UnfinishedRun { is_waiting: true, ..run });
            }
        }
    }

    /// Starts the next queued run if none is in progress.
    fn start_next_queued(&mut self) {
        if self.state.runs.iter().all(|run| run.is_waiting)
            && let Some(next) = self.state.runs.iter_mut().find(|run| run.ending.is_none())
        {
            next.is_waiting = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::{MessageTarget, RunTarget};
    use crate::timeline::{UnskippedDueTimes, WallClockHistory};
    use crate::times::{ParsedTrigger, ScheduleTrigger};
    use client::ClusterTime;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const MINUTE: u64 = 60_000;

    fn schedule(overlap: OverlapPolicy, missed: MissedRunPolicy) -> Schedule {
        let target = RunTarget::Message(MessageTarget { topic: "t".into(), payload: None });
        Schedule { overlap, missed, ..Schedule::new(ScheduleTrigger::Every { every_ms: MINUTE }, target) }
    }

    fn timetable(schedule: &Schedule, state: &ScheduleState) -> UnskippedDueTimes {
        let times = ParsedTrigger::new(&schedule.when, state.since_ms).unwrap();
        UnskippedDueTimes::new(
            times,
            WallClockHistory::new(state, ClusterTime::from_exact_ms(state.since_ms)),
        )
    }

    /// Repeats decisions until the state stops changing.
    fn settle(
        schedule: &Schedule,
        state: &ScheduleState,
        now_ms: u64,
        fates: &BTreeMap<String, RunTaskResult>,
    ) -> ScheduleDecision {
        let times = timetable(schedule, state);
        let mut all = ScheduleDecision { state: state.clone(), ended: Vec::new() };
        loop {
            let next =
                all.state.decide_next_state(schedule, &times, now_ms, |run| fates.get(&run.id).cloned());
            if next.state == all.state && next.ended.is_empty() {
                return all;
            }
            all.state = next.state;
            all.ended.extend(next.ended);
        }
    }

    fn done() -> RunTaskResult {
        RunTaskResult { is_done: true, code: Some(0), attempts: 1, why: String::new() }
    }

    fn outcomes(decided: &ScheduleDecision) -> Vec<RunOutcome> {
        decided.ended.iter().map(|ended| ended.outcome).collect()
    }

    /// Each overlap policy, with the second time due while the first run is in progress.
    #[test]
    fn overlap_policies_are_applied() {
        let none = BTreeMap::new();
        for (overlap, going, ended) in [
            (OverlapPolicy::Allow, vec![(false, None), (false, None)], vec![]),
            (OverlapPolicy::Skip, vec![(false, None)], vec![RunOutcome::Skipped]),
            (OverlapPolicy::Queue, vec![(false, None), (true, None)], vec![]),
            (OverlapPolicy::Replace, vec![(false, Some(StopReason::Replaced)), (true, None)], vec![]),
        ] {
            let schedule = schedule(overlap, MissedRunPolicy::Once);
            let first = settle(&schedule, &ScheduleState::new(0), MINUTE, &none);
            assert_eq!((first.state.runs.len(), first.state.decided_ms), (1, MINUTE));
            let second = settle(&schedule, &first.state, 2 * MINUTE, &none);
            let runs: Vec<_> = second.state.runs.iter().map(|run| (run.is_waiting, run.ending)).collect();
            assert_eq!((runs, outcomes(&second)), (going, ended), "{overlap:?}");
            // Once the first run has ended, the queued run starts.
            let fates = BTreeMap::from([(first.state.runs[0].id.clone(), done())]);
            let third = settle(&schedule, &second.state, 2 * MINUTE, &fates);
            assert!(third.state.runs.iter().all(|run| !run.is_waiting), "{overlap:?}");
            assert_eq!(third.ended[0].outcome, RunOutcome::Done);
        }
    }

    /// Without a worker, skipped runs name that cause, and runs that may overlap do not pile up without bound.
    #[test]
    fn runs_without_a_worker_are_bounded() {
        for (overlap, active, why) in [
            (OverlapPolicy::Skip, 1, "1970-01-01T00:01:00Z was still waiting for a worker"),
            (OverlapPolicy::Allow, QUEUE_MAX, "100 runs were still waiting for a worker"),
        ] {
            let (schedule, mut decided) =
                (schedule(overlap, MissedRunPolicy::Skip), ScheduleDecision::default());
            for now_ms in (1..=QUEUE_MAX as u64 + 5).map(|minute| minute * MINUTE) {
                let before = decided.state;
                decided = settle(&schedule, &before, now_ms, &BTreeMap::new());
                decided = decided.account_for_unstarted(
                    &schedule,
                    &before,
                    |run| before.runs.contains(run),
                    now_ms,
                );
            }
            assert_eq!((decided.state.runs.len(), &*decided.ended[0].why), (active, why));
        }
    }

    /// After an outage of an hour, missed times are caught up according to the policy, and all are recorded.
    #[test]
    fn missed_times_follow_the_policy() {
        for (missed, runs) in
            [(MissedRunPolicy::Once, 1 + 1), (MissedRunPolicy::All, 59 + 1), (MissedRunPolicy::Skip, 1)]
        {
            let decided = settle(
                &schedule(OverlapPolicy::Allow, missed),
                &ScheduleState::new(0),
                61 * MINUTE,
                &BTreeMap::new(),
            );
            // The last two times are at most a minute old, so they are not missed.
            assert_eq!(decided.state.runs.len(), runs + 1, "{missed:?}");
            assert_eq!(
                (decided.state.decided_ms, decided.ended.len()),
                (61 * MINUTE, usize::from(missed != MissedRunPolicy::All))
            );
            if missed == MissedRunPolicy::Skip {
                assert_eq!(
                    decided.ended[0].why,
                    "59 times from 1970-01-01T00:01:00Z to 1970-01-01T00:59:00Z"
                );
            }
        }
        // A single run catches up even if more times were missed than one decision covers.
        let long = settle(
            &schedule(OverlapPolicy::Allow, MissedRunPolicy::Once),
            &ScheduleState::new(0),
            5_000 * MINUTE,
            &BTreeMap::new(),
        );
        assert_eq!(long.state.runs.len(), 3);
        // Catch-up runs execute in sequence, even under the overlap policy `Skip`.
        let all = settle(
            &schedule(OverlapPolicy::Skip, MissedRunPolicy::All),
            &ScheduleState::new(0),
            10 * MINUTE,
            &BTreeMap::new(),
        );
        assert_eq!((all.state.runs.iter().filter(|run| run.is_waiting).count(), all.ended.len()), (9, 0));
    }

    /// Ten years of missed times take a few decisions; then the last one is caught up and the schedule is on time.
    #[test]
    fn a_long_gap_is_passed_at_once() {
        const NOW: u64 = 3_650 * 24 * 60 * MINUTE;
        let each_minute = ScheduleTrigger::Cron { cron: "* * * * *".into(), zone: "UTC".into() };
        let once = Schedule { when: each_minute, ..schedule(OverlapPolicy::Allow, MissedRunPolicy::Once) };
        let decided = settle(&once, &ScheduleState::new(0), NOW, &BTreeMap::new());
        let due: Vec<u64> = decided.state.runs.iter().map(|run| run.at_ms).collect();
        assert_eq!(
            (due, outcomes(&decided)),
            (vec![NOW - 2 * MINUTE, NOW - MINUTE, NOW], vec![RunOutcome::Missed])
        );

        let all = settle(
            &schedule(OverlapPolicy::Queue, MissedRunPolicy::All),
            &ScheduleState::new(0),
            NOW,
            &BTreeMap::new(),
        );
        assert_eq!((all.state.decided_ms, all.state.runs.len()), (NOW, QUEUE_MAX + 1));
        assert!(all.ended.len() < TIMES_AT_ONCE);
    }

    /// A run past its deadline is stopped and counts as failed; a cancelled one does not.
    #[test]
    fn late_runs_fail_and_cancelled_runs_do_not() {
        let schedule =
            Schedule { deadline_ms: Some(30_000), ..schedule(OverlapPolicy::Skip, MissedRunPolicy::Once) };
        let begun = settle(&schedule, &ScheduleState::new(0), MINUTE, &BTreeMap::new()).state;
        let times = timetable(&schedule, &begun);
        assert_eq!(begun.next_decision_ms(&schedule, &times), Some(MINUTE + 30_000));
        let mut late = settle(&schedule, &begun, MINUTE + 30_000, &BTreeMap::new()).state;
        assert_eq!(late.runs[0].ending, Some(StopReason::Late));
        let fate = RunTaskResult { is_done: false, ..done() };
        let fates = BTreeMap::from([(late.runs[0].id.clone(), fate)]);
        let ended = settle(&schedule, &late, MINUTE + 31_000, &fates);
        assert_eq!(
            (outcomes(&ended), &*ended.ended[0].why),
            (vec![RunOutcome::Failed], "timed out: its deadline has passed")
        );
        late.runs[0].ending = Some(StopReason::Cancelled);
        assert_eq!(outcomes(&settle(&schedule, &late, MINUTE + 31_000, &fates)), [RunOutcome::Cancelled]);
    }

    /// Times during a pause are neither run nor missed, and a manual run can start meanwhile, once per id.
    #[test]
    fn paused_times_are_not_missed() {
        let schedule = schedule(OverlapPolicy::Queue, MissedRunPolicy::All);
        let paused = ScheduleState::new(0).with_paused(true, 5);
        let later = settle(&schedule, &paused, 100 * MINUTE, &BTreeMap::new());
        assert_eq!(later, ScheduleDecision { state: paused.clone(), ended: Vec::new() });
        let triggered = paused.with_unscheduled_run(&schedule, "now", 100 * MINUTE).state;
        assert_eq!(triggered.with_unscheduled_run(&schedule, "now", 101 * MINUTE).state, triggered);
        let going_on =
            settle(&schedule, &triggered.with_paused(false, 100 * MINUTE), 101 * MINUTE, &BTreeMap::new());
        let ids: Vec<&str> = going_on.state.runs.iter().map(|run| &*run.id).collect();
        assert_eq!(ids, ["now", "1970-01-01T01:41:00Z"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

        /// With clock jumps in both directions and runs that end at random, each time is decided exactly once.
        #[test]
        fn each_time_is_decided_once(
            jumps in prop::collection::vec((0_u64..200, any::<bool>()), 1..40),
            missed in prop::sample::select(vec![MissedRunPolicy::Once, MissedRunPolicy::All, MissedRunPolicy::Skip]),
            overlap in prop::sample::select(vec![OverlapPolicy::Allow, OverlapPolicy::Skip, OverlapPolicy::Queue, OverlapPolicy::Replace]),
        ) {
            let schedule = schedule(overlap, missed);
            let (mut state, mut fates) = (ScheduleState::new(0), BTreeMap::new());
            let (mut seen, mut ended, mut passed) = (BTreeSet::new(), BTreeSet::new(), 0);
            for (minute, ends) in jumps {
                let decided = settle(&schedule, &state, minute * MINUTE, &fates);
                for over in &decided.ended {
                    prop_assert!(ended.insert(over.id.clone()), "{} ended twice", over.id);
                    if over.outcome == RunOutcome::Missed {
                        let count = over.why.split(' ').next().and_then(|count| count.parse().ok());
                        passed += count.unwrap_or(1);
                    } else {
                        seen.insert(over.id.clone());
                    }
                }
                state = decided.state;
                for run in &state.runs {
                    prop_assert!(!ended.contains(&run.id), "{} began again", run.id);
                    seen.insert(run.id.clone());
                    if ends {
                        fates.insert(run.id.clone(), done());
                    }
                }
            }
            prop_assert_eq!(seen.len() as u64 + passed, state.decided_ms / MINUTE);
        }
    }
}
