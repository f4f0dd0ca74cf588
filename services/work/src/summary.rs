//! One-line descriptions of jobs, tasks and workers, shared by the command line and the console.

use crate::order::{Known, State};
use crate::orders::Job;
use crate::roster::{Roster, WaitReason, WorkerStatus};
use serde_json::Value;

/// The states of tasks, in the order in which a summary counts them.
const STATES: [&str; 5] = ["running", "waiting", "done", "failed", "cancelled"];

/// Whether a job belongs to another service, such as `schedule/…`, and is shown there.
pub(crate) fn is_served(job: &Job) -> bool {
    job.name.contains('/')
}

/// How many of a job's tasks are in each state, and what keeps waiting ones from starting.
pub(crate) fn of_job(tasks: &[Known], roster: &Roster) -> String {
    if tasks.is_empty() {
        return "no tasks".to_owned();
    }
    let count = |state: &&str| {
        let of_state = || tasks.iter().filter(|task| task.state.word() == *state);
        match (of_state().count(), of_state().filter(|task| task.is_timed_out()).count()) {
            (0, _) => None,
            (count, timed_out @ 1..) if *state == "failed" => {
                Some(format!("{count} failed ({timed_out} timed out)"))
            }
            (count, _) => Some(format!("{count} {state}")),
        }
    };
    let counts = STATES.iter().filter_map(count).collect::<Vec<_>>().join(", ");
    let reasons = tasks.iter().filter_map(|task| roster.wait_reason(task));
    // Prefer a reason that does not resolve itself.
    let rank = |reason: &WaitReason| match reason {
        WaitReason::Retry => 3,
        WaitReason::Unclaimed => 2,
        WaitReason::Busy => 1,
        _ => 0,
    };
    match reasons.min_by_key(rank) {
        Some(reason) => format!("{counts}  {reason}"),
        None => counts,
    }
}

/// A task's details, without the name of its state.
pub(crate) fn of_task(task: &Known, roster: &Roster) -> String {
    let text = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match &task.state {
        State::Waiting => roster.status(task),
        State::Running { worker, .. } => format!("{worker} {}", text(&task.progress)),
        State::Done { result } => text(result),
        State::Failed { why } => why.clone(),
        State::Cancelled => String::new(),
    }
}

/// A worker's load and the kinds of tasks that it runs.
pub(crate) fn of_worker(WorkerStatus { slots, kinds, running, .. }: &WorkerStatus) -> String {
    let kinds = kinds.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    match running {
        Some(running) => format!("{running} of {slots} slots in use: {kinds}"),
        None => format!("{slots} slots: {kinds}"),
    }
}
