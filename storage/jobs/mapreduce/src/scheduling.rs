//! Decides a job's next actions. This is a pure function of the stored state, so any node can take over at any time.
//!
//! ```text
//! plan ──▶ map tasks whose runs are missing ──▶ reduce tasks whose files are missing ──▶ finish
//!               ▲ a reducer reports that runs were lost   │
//!               └──────────────────────────────────────────┘
//! ```
//! Each **execution** of a task is submitted under its own name: `map/00007/1`, then `map/00007/2` if the first is slow or
//! its runs are lost. A task is complete when its output is committed, however its executions end.

use crate::record::{JobPhase, JobPlan, JobState, PhaseTaskResult, TaskParams};
use common::btree::CollectBTree;
use serde_json::Value;
use service_work_engine::{TaskInfo, TaskState as Task};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of executions of a task. A lost worker costs an attempt; lost runs cost an execution.
const EXECUTIONS_MAX: u32 = 1_000;

/// A task is slow if it takes this multiple of the median duration, and at least this long.
const SLOW_FACTOR: u64 = 2;
const SLOW_MS_MIN: u64 = 10_000;

/// The fields of a submitted task that scheduling needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SchedulableTask<'a> {
    pub(crate) name: &'a str,
    pub(crate) state: &'a Task,
    /// When its running attempt started, in cluster time.
    pub(crate) started_ms: Option<u64>,
}

impl<'a> SchedulableTask<'a> {
    pub(crate) fn from_tasks(known: &'a [TaskInfo]) -> Vec<Self> {
        known
            .iter()
            .map(|known| Self {
                name: &known.order.name,
                state: &known.state,
                started_ms: known.attempt_started_ms(),
            })
            .collect()
    }
}

/// A snapshot of a job's state. The tasks are read first, so all output that they report is already committed.
pub(crate) struct JobSnapshot<'a> {
    pub(crate) orders: &'a [SchedulableTask<'a>],
    /// Map tasks with committed runs, and the names of their folders.
    pub(crate) runs: &'a BTreeMap<u32, String>,
    /// Tasks with committed output files: reducers, or map tasks in a map-only job.
    pub(crate) outputs: &'a BTreeSet<u32>,
    /// Cluster time.
    pub(crate) now_ms: u64,
}

/// An action for the coordinator to execute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CoordinatorAction {
    Submit {
        name: String,
        what: TaskParams,
    },
    /// Cancels an execution whose task another execution has completed.
    Cancel(String),
    /// Discards the record of a map task's lost runs.
    DiscardRuns(u32, String),
    End(JobState, Option<String>),
}

/// The executions of one task.
#[derive(Default)]
struct TaskExecutionSummary<'a> {
    last: u32,
    in_flight: Vec<SchedulableTask<'a>>,
    failed: Option<&'a str>,
}

/// The user-visible name of an execution.
fn format_task_name(step: JobPhase, number: u32, turn: u32) -> String {
    match step {
        JobPhase::Plan => "plan".to_owned(),
        JobPhase::Finish => "finish".to_owned(),
        JobPhase::Tidy => "tidy".to_owned(),
        JobPhase::Map => format!("map/{number:05}/{turn}"),
        JobPhase::Reduce => format!("reduce/{number:05}/{turn}"),
    }
}

/// Parses a name into the phase, the task number and the execution number.
pub(crate) fn parse_task_name(name: &str) -> Option<(JobPhase, u32, u32)> {
    let mut parts = name.split('/');
    let step = match parts.next()? {
        "plan" => return Some((JobPhase::Plan, 0, 1)),
        "finish" => return Some((JobPhase::Finish, 0, 1)),
        "tidy" => return Some((JobPhase::Tidy, 0, 1)),
        "map" => JobPhase::Map,
        "reduce" => JobPhase::Reduce,
        _ => return None,
    };
    Some((step, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

fn parse_task_result(result: &Value) -> PhaseTaskResult {
    serde_json::from_value(result.clone()).unwrap_or_default()
}

/// The job's plan, once planning is done.
pub(crate) fn find_plan(orders: &[SchedulableTask<'_>]) -> Option<JobPlan> {
    plan_result(orders)?.plan
}

/// The result of the planning task, once it is done.
pub(crate) fn plan_result(orders: &[SchedulableTask<'_>]) -> Option<PhaseTaskResult> {
    let order = orders.iter().find(|task| task.name == "plan")?;
    match order.state {
        Task::Done { result } => Some(parse_task_result(result)),
        _ => None,
    }
}

/// Returns the next actions; none while the job only waits for workers.
pub(crate) fn next_actions(moment: &JobSnapshot<'_>) -> Vec<CoordinatorAction> {
    let Some(plan) = find_plan(moment.orders) else {
        return schedule_single_task(moment, JobPhase::Plan, None);
    };
    let missing = |all: u32, there: &dyn Fn(u32) -> bool| -> BTreeSet<u32> {
        (0..all).filter(|number| !there(*number)).collect_set()
    };
    let outputs = missing(plan.output_file_count(), &|number| moment.outputs.contains(&number));
    if outputs.is_empty() {
        let mut next = moment.cancel_redundant_tasks();
        next.extend(schedule_single_task(moment, JobPhase::Finish, Some(plan)));
        return next;
    }
    if plan.reducers == 0 {
        return moment.schedule_phase(JobPhase::Map, &outputs, plan);
    }
    let lost = moment.lost_runs();
    let maps = missing(plan.maps, &|number| moment.runs.contains_key(&number) && !lost.contains_key(&number));
    let mut next: Vec<CoordinatorAction> =
        lost.into_iter().map(|(number, name)| CoordinatorAction::DiscardRuns(number, name)).collect();
    next.extend(moment.schedule_phase(JobPhase::Map, &maps, plan));
    if maps.is_empty() {
        next.extend(moment.schedule_phase(JobPhase::Reduce, &outputs, plan));
    }
    next
}

/// Schedules a phase that consists of a single task.
fn schedule_single_task(
    moment: &JobSnapshot<'_>,
    step: JobPhase,
    plan: Option<JobPlan>,
) -> Vec<CoordinatorAction> {
    let name = format_task_name(step, 0, 1);
    let Some(task) = moment.orders.iter().find(|task| task.name == name) else {
        return vec![CoordinatorAction::Submit { name, what: TaskParams { step, number: 0, plan } }];
    };
    match task.state {
        Task::Waiting | Task::Running { .. } => Vec::new(),
        Task::Done { .. } if step == JobPhase::Finish => vec![CoordinatorAction::End(JobState::Done, None)],
        Task::Done { .. } => {
            vec![CoordinatorAction::End(
                JobState::Failed,
                Some("the planning task returned no plan".to_owned()),
            )]
        }
        Task::Failed { why } => vec![CoordinatorAction::End(JobState::Failed, Some(why.clone()))],
        Task::Cancelled => vec![CoordinatorAction::End(JobState::Cancelled, None)],
    }
}

impl JobSnapshot<'_> {
    /// Committed runs that reducers have reported as lost.
    fn lost_runs(&self) -> BTreeMap<u32, String> {
        let results = self.orders.iter().filter_map(|task| match task.state {
            Task::Done { result } => Some(parse_task_result(result).lost),
            _ => None,
        });
        results.flatten().filter(|(number, name)| self.runs.get(number) == Some(name)).collect_map()
    }

    fn executions_by_task(&self, step: JobPhase) -> BTreeMap<u32, TaskExecutionSummary<'_>> {
        let mut tasks: BTreeMap<u32, TaskExecutionSummary<'_>> = BTreeMap::new();
        for task in self.orders {
            let Some((_, number, turn)) = parse_task_name(task.name).filter(|(of, ..)| *of == step) else {
                continue;
            };
            let turns = tasks.entry(number).or_default();
            turns.last = turns.last.max(turn);
            match task.state {
                state if !state.is_over() => turns.in_flight.push(*task),
                Task::Failed { why } => turns.failed = Some(why),
                _ => {}
            }
        }
        tasks
    }

    /// Submits the phase's `missing` tasks and cancels executions of the others.
    fn schedule_phase(
        &self,
        step: JobPhase,
        missing: &BTreeSet<u32>,
        plan: JobPlan,
    ) -> Vec<CoordinatorAction> {
        let mut tasks = self.executions_by_task(step);
        let slow_ms = self.slow_threshold_ms(step);
        let is_anyone_free = self.orders.iter().all(|task| *task.state != Task::Waiting);
        let mut next = Vec::new();
        for number in missing {
            let TaskExecutionSummary { last, in_flight: running, failed } =
                tasks.remove(number).unwrap_or_default();
            if let Some(why) = failed {
                let why = format!("{}: {why}", format_task_name(step, *number, last));
                return vec![CoordinatorAction::End(JobState::Failed, Some(why))];
            }
            if last >= EXECUTIONS_MAX {
                let why =
                    format!("{} was lost with its workers each time", format_task_name(step, *number, last));
                return vec![CoordinatorAction::End(JobState::Failed, Some(why))];
            }
            let is_slow = |task: &SchedulableTask<'_>| {
                task.started_ms.is_some_and(|started_ms| self.now_ms.saturating_sub(started_ms) > slow_ms)
            };
            let wants_turn = match running.as_slice() {
                [] => true,
                [one] => is_anyone_free && is_slow(one),
                _ => false,
            };
            if wants_turn {
                let what = TaskParams { step, number: *number, plan: Some(plan) };
                next.push(CoordinatorAction::Submit {
                    name: format_task_name(step, *number, last + 1),
                    what,
                });
            }
        }
        // Another execution has completed the remaining tasks.
        let done = tasks.into_values().flat_map(|turns| turns.in_flight);
        next.extend(done.map(|task| CoordinatorAction::Cancel(task.name.to_owned())));
        next
    }

    /// The duration after which a task is slow, from the median of finished tasks; unlimited until half of them are done.
    fn slow_threshold_ms(&self, step: JobPhase) -> u64 {
        let of_step =
            |task: &&SchedulableTask<'_>| parse_task_name(task.name).is_some_and(|(of, ..)| of == step);
        let orders: Vec<&SchedulableTask<'_>> = self.orders.iter().filter(of_step).collect();
        let took = |task: &&SchedulableTask<'_>| match task.state {
            Task::Done { result } => Some(parse_task_result(result).took_ms),
            _ => None,
        };
        let mut took: Vec<u64> = orders.iter().filter_map(took).collect();
        took.sort_unstable();
        match took.get(took.len() / 2) {
            Some(median) if 2 * took.len() >= orders.len() => (SLOW_FACTOR * median).max(SLOW_MS_MIN),
            _ => u64::MAX,
        }
    }

    /// Cancels map and reduce tasks that still run although all output is committed.
    fn cancel_redundant_tasks(&self) -> Vec<CoordinatorAction> {
        let is_left = |task: &&SchedulableTask<'_>| {
            !task.state.is_over()
                && matches!(parse_task_name(task.name), Some((JobPhase::Map | JobPhase::Reduce, ..)))
        };
        self.orders
            .iter()
            .filter(is_left)
            .map(|task| CoordinatorAction::Cancel(task.name.to_owned()))
            .collect()
    }
}

#[cfg(test)]
mod tests;
