//! One-line descriptions of jobs, tasks and workers, shared by the command line and the console.

use serde_json::Value;
use service_work_engine::{TaskInfo, TaskState, WaitReason, WorkerRoster, WorkerStatus};

/// How many of a job's tasks are in each state, and what keeps waiting ones from starting.
pub(crate) fn summarize_job(tasks: &[TaskInfo], roster: &WorkerRoster) -> String {
    let counts = count_states(tasks, "done");
    match job_wait_reason(tasks, roster) {
        Some(reason) => format!("{counts}  {reason}"),
        None => counts,
    }
}

/// How many tasks are in each state; `done` is the word for those that have succeeded.
pub(crate) fn count_states(tasks: &[TaskInfo], done: &str) -> String {
    if tasks.is_empty() {
        return "no tasks".to_owned();
    }
    let [mut running, mut waiting, mut succeeded, mut failed, mut cancelled, mut timed_out] = [0_usize; 6];
    for task in tasks {
        match task.state {
            TaskState::Running { .. } => running += 1,
            TaskState::Waiting => waiting += 1,
            TaskState::Done { .. } => succeeded += 1,
            TaskState::Failed { .. } => {
                failed += 1;
                timed_out += usize::from(task.is_timed_out());
            }
            TaskState::Cancelled => cancelled += 1,
        }
    }
    let failure = if timed_out > 0 { &format!("failed ({timed_out} timed out)") } else { "failed" };
    let counts = [
        (running, "running"),
        (waiting, "waiting"),
        (succeeded, done),
        (failed, failure),
        (cancelled, "cancelled"),
    ];
    let present = counts.iter().filter(|(count, _)| *count > 0);
    present.map(|(count, state)| format!("{count} {state}")).collect::<Vec<_>>().join(", ")
}

/// What keeps a job's waiting tasks from starting.
pub(crate) fn job_wait_reason(tasks: &[TaskInfo], roster: &WorkerRoster) -> Option<WaitReason> {
    let reasons = tasks.iter().filter_map(|task| roster.wait_reason(task));
    // Prefer a reason that does not resolve itself.
    let rank = |reason: &WaitReason| match reason {
        WaitReason::Retry => 3,
        WaitReason::Unclaimed => 2,
        WaitReason::Busy => 1,
        _ => 0,
    };
    reasons.min_by_key(rank)
}

/// A task's details, without the name of its state.
pub(crate) fn summarize_task(task: &TaskInfo, roster: &WorkerRoster) -> String {
    let text = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    match &task.state {
        TaskState::Waiting => roster.describe_task(task),
        TaskState::Running { worker, .. } => format!("{worker} {}", text(&task.progress)),
        TaskState::Done { result } => text(result),
        TaskState::Failed { why } => why.clone(),
        TaskState::Cancelled => String::new(),
    }
}

/// A worker's load and the kinds of tasks that it runs.
pub(crate) fn summarize_worker(WorkerStatus { slots, kinds, running, .. }: &WorkerStatus) -> String {
    let kinds = kinds.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    match running {
        Some(running) => format!("{running} of {slots} slots in use: {kinds}"),
        None => format!("{slots} slots: {kinds}"),
    }
}
