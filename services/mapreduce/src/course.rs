//! Decides a job's next actions. This is a pure function of the stored state, so any node can take over at any time.
//!
//! ```text
//! plan ──▶ map tasks whose runs are missing ──▶ reduce tasks whose files are missing ──▶ finish
//!               ▲ a reducer reports that runs were lost   │
//!               └──────────────────────────────────────────┘
//! ```
//! Each **execution** of a task is submitted under its own name: `map/00007/1`, then `map/00007/2` if the first is slow or
//! its runs are lost. A task is complete when its output is committed, however its executions end.

use crate::record::{Made, Plan, State, Step, What};
use serde_json::Value;
use service_work::{Known, State as Task};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of executions of a task. A lost worker costs an attempt; lost runs cost an execution.
const TURNS_MAX: u32 = 1_000;

/// A task is slow if it takes this multiple of the median duration, and at least this long.
const SLOW: u64 = 2;
const SLOW_MS_MIN: u64 = 10_000;

/// The fields of a submitted task that scheduling needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Told<'a> {
    pub(crate) name: &'a str,
    pub(crate) state: &'a Task,
    /// When its running attempt started, in cluster time.
    pub(crate) started_ms: Option<u64>,
}

impl<'a> Told<'a> {
    pub(crate) fn all(known: &'a [Known]) -> Vec<Self> {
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
pub(crate) struct Moment<'a> {
    pub(crate) orders: &'a [Told<'a>],
    /// Map tasks with committed runs, and the names of their folders.
    pub(crate) runs: &'a BTreeMap<u32, String>,
    /// Tasks with committed output files: reducers, or map tasks in a map-only job.
    pub(crate) outputs: &'a BTreeSet<u32>,
    /// Cluster time.
    pub(crate) now_ms: u64,
}

/// An action for the coordinator to execute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Next {
    HandIn {
        name: String,
        what: What,
    },
    /// Cancels an execution whose task another execution has completed.
    CallOff(String),
    /// Discards the record of a map task's lost runs.
    Lose(u32, String),
    End(State, Option<String>),
}

/// The executions of one task.
#[derive(Default)]
struct Turns<'a> {
    last: u32,
    under_way: Vec<Told<'a>>,
    failed: Option<&'a str>,
}

/// The user-visible name of an execution.
fn name(step: Step, number: u32, turn: u32) -> String {
    match step {
        Step::Plan => "plan".to_owned(),
        Step::Finish => "finish".to_owned(),
        Step::Tidy => "tidy".to_owned(),
        Step::Map => format!("map/{number:05}/{turn}"),
        Step::Reduce => format!("reduce/{number:05}/{turn}"),
    }
}

/// Parses a name into the phase, the task number and the execution number.
pub(crate) fn named(name: &str) -> Option<(Step, u32, u32)> {
    let mut parts = name.split('/');
    let step = match parts.next()? {
        "plan" => return Some((Step::Plan, 0, 1)),
        "finish" => return Some((Step::Finish, 0, 1)),
        "tidy" => return Some((Step::Tidy, 0, 1)),
        "map" => Step::Map,
        "reduce" => Step::Reduce,
        _ => return None,
    };
    Some((step, parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

fn made(result: &Value) -> Made {
    serde_json::from_value(result.clone()).unwrap_or_default()
}

/// The job's plan, once planning is done.
pub(crate) fn plan(orders: &[Told<'_>]) -> Option<Plan> {
    plan_result(orders)?.plan
}

/// The result of the planning task, once it is done.
pub(crate) fn plan_result(orders: &[Told<'_>]) -> Option<Made> {
    let order = orders.iter().find(|told| told.name == "plan")?;
    match order.state {
        Task::Done { result } => Some(made(result)),
        _ => None,
    }
}

/// Returns the next actions; none while the job only waits for workers.
pub(crate) fn next(moment: &Moment<'_>) -> Vec<Next> {
    let Some(plan) = plan(moment.orders) else { return alone(moment, Step::Plan, None) };
    let missing = |all: u32, there: &dyn Fn(u32) -> bool| -> BTreeSet<u32> {
        (0..all).filter(|number| !there(*number)).collect()
    };
    let outputs = missing(plan.files(), &|number| moment.outputs.contains(&number));
    if outputs.is_empty() {
        let mut next = moment.leftovers();
        next.extend(alone(moment, Step::Finish, Some(plan)));
        return next;
    }
    if plan.reducers == 0 {
        return moment.pursue(Step::Map, &outputs, plan);
    }
    let lost = moment.lost();
    let maps = missing(plan.maps, &|number| moment.runs.contains_key(&number) && !lost.contains_key(&number));
    let mut next: Vec<Next> = lost.into_iter().map(|(number, name)| Next::Lose(number, name)).collect();
    next.extend(moment.pursue(Step::Map, &maps, plan));
    if maps.is_empty() {
        next.extend(moment.pursue(Step::Reduce, &outputs, plan));
    }
    next
}

/// Schedules a phase that consists of a single task.
fn alone(moment: &Moment<'_>, step: Step, plan: Option<Plan>) -> Vec<Next> {
    let name = name(step, 0, 1);
    let Some(told) = moment.orders.iter().find(|told| told.name == name) else {
        return vec![Next::HandIn { name, what: What { step, number: 0, plan } }];
    };
    match told.state {
        Task::Waiting | Task::Running { .. } => Vec::new(),
        Task::Done { .. } if step == Step::Finish => vec![Next::End(State::Done, None)],
        Task::Done { .. } => {
            vec![Next::End(State::Failed, Some("the planning task returned no plan".to_owned()))]
        }
        Task::Failed { why } => vec![Next::End(State::Failed, Some(why.clone()))],
        Task::Cancelled => vec![Next::End(State::Cancelled, None)],
    }
}

impl Moment<'_> {
    /// Committed runs that reducers have reported as lost.
    fn lost(&self) -> BTreeMap<u32, String> {
        let results = self.orders.iter().filter_map(|told| match told.state {
            Task::Done { result } => Some(made(result).lost),
            _ => None,
        });
        results.flatten().filter(|(number, name)| self.runs.get(number) == Some(name)).collect()
    }

    fn turns(&self, step: Step) -> BTreeMap<u32, Turns<'_>> {
        let mut tasks: BTreeMap<u32, Turns<'_>> = BTreeMap::new();
        for told in self.orders {
            let Some((_, number, turn)) = named(told.name).filter(|(of, ..)| *of == step) else { continue };
            let turns = tasks.entry(number).or_default();
            turns.last = turns.last.max(turn);
            match told.state {
                state if !state.is_over() => turns.under_way.push(*told),
                Task::Failed { why } => turns.failed = Some(why),
                _ => {}
            }
        }
        tasks
    }

    /// Submits the phase's `missing` tasks and cancels executions of the others.
    fn pursue(&self, step: Step, missing: &BTreeSet<u32>, plan: Plan) -> Vec<Next> {
        let mut tasks = self.turns(step);
        let slow_ms = self.slow_ms(step);
        let is_anyone_free = self.orders.iter().all(|told| *told.state != Task::Waiting);
        let mut next = Vec::new();
        for number in missing {
            let Turns { last, under_way, failed } = tasks.remove(number).unwrap_or_default();
            if let Some(why) = failed {
                let why = format!("{}: {why}", name(step, *number, last));
                return vec![Next::End(State::Failed, Some(why))];
            }
            if last >= TURNS_MAX {
                let why = format!("{} was lost with its workers each time", name(step, *number, last));
                return vec![Next::End(State::Failed, Some(why))];
            }
            let is_slow = |told: &Told<'_>| {
                told.started_ms.is_some_and(|started_ms| self.now_ms.saturating_sub(started_ms) > slow_ms)
            };
            let wants_turn = match under_way.as_slice() {
                [] => true,
                [one] => is_anyone_free && is_slow(one),
                _ => false,
            };
            if wants_turn {
                let what = What { step, number: *number, plan: Some(plan) };
                next.push(Next::HandIn { name: name(step, *number, last + 1), what });
            }
        }
        // Another execution has completed the remaining tasks.
        let done = tasks.into_values().flat_map(|turns| turns.under_way);
        next.extend(done.map(|told| Next::CallOff(told.name.to_owned())));
        next
    }

    /// The duration after which a task is slow, from the median of finished tasks; unlimited until half of them are done.
    fn slow_ms(&self, step: Step) -> u64 {
        let of_step = |told: &&Told<'_>| named(told.name).is_some_and(|(of, ..)| of == step);
        let orders: Vec<&Told<'_>> = self.orders.iter().filter(of_step).collect();
        let took = |told: &&Told<'_>| match told.state {
            Task::Done { result } => Some(made(result).took_ms),
            _ => None,
        };
        let mut took: Vec<u64> = orders.iter().filter_map(took).collect();
        took.sort_unstable();
        match took.get(took.len() / 2) {
            Some(median) if 2 * took.len() >= orders.len() => (SLOW * median).max(SLOW_MS_MIN),
            _ => u64::MAX,
        }
    }

    /// Cancels map and reduce tasks that still run although all output is committed.
    fn leftovers(&self) -> Vec<Next> {
        let is_left = |told: &&Told<'_>| {
            !told.state.is_over() && matches!(named(told.name), Some((Step::Map | Step::Reduce, ..)))
        };
        self.orders.iter().filter(is_left).map(|told| Next::CallOff(told.name.to_owned())).collect()
    }
}

#[cfg(test)]
mod tests;
