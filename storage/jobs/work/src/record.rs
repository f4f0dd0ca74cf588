//! The JSON values of a task's keys, and the status that follows from them.

use crate::task::{TaskInfo, TaskSpec, TaskState};
use client::ClusterTime;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A task's specification and outcome. It is written on submission, when an attempt fails, and when the task ends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TaskRecord {
    pub(crate) order: TaskSpec,
    /// When the task was submitted, in agreed wall time.
    pub(crate) since_ms: u64,
    /// The same in cluster time; older releases do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_ms: Option<u64>,
    /// The last attempt, once one has failed or the task is over.
    #[serde(default)]
    pub(crate) attempt: u32,
    /// The last progress of the last finished attempt.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) progress: Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) why: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<TaskOutcome>,
}

/// How and when a task ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TaskOutcome {
    pub(crate) at_ms: u64,
    #[serde(flatten)]
    pub(crate) state: TaskState,
}

/// A started attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AttemptStartRecord {
    pub(crate) attempt: u32,
    pub(crate) worker: String,
    /// When the attempt started, in agreed wall time.
    pub(crate) since_ms: u64,
    /// The same in cluster time; older releases do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_ms: Option<u64>,
}

/// The value of a claim: the worker that holds the task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClaimRecord {
    pub(crate) worker: String,
    /// The id of the lease that the claim is attached to.
    pub(crate) lease: u64,
    /// A random number that makes this claim unique.
    pub(crate) draw: u64,
}

/// The queue entry that workers read before they claim a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskQueueEntry {
    pub(crate) kind: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) on: Option<String>,
    /// The last attempt.
    pub(crate) attempt: u32,
    /// The number of attempts left.
    pub(crate) left: u32,
    /// When the task was submitted, in cluster time: the oldest run first.
    #[serde(default)]
    pub(crate) since_ms: u64,
}

impl TaskRecord {
    pub(crate) fn new(order: TaskSpec, time: ClusterTime) -> Self {
        let (since_ms, cluster_ms) = (time.agreed_unix_ms(), Some(time.latest_ms()));
        Self { order, since_ms, cluster_ms, attempt: 0, progress: Value::Null, why: None, end: None }
    }

    /// The task's queue entry, with `attempt` as its last attempt and its full budget of attempts left.
    pub(crate) fn queue_entry(&self) -> TaskQueueEntry {
        let TaskSpec { kind, on, attempts_max, .. } = &self.order;
        TaskQueueEntry {
            kind: kind.clone(),
            on: on.clone(),
            attempt: self.attempt,
            left: *attempts_max,
            since_ms: self.cluster_ms.unwrap_or(self.since_ms),
        }
    }

    /// Combines the task's keys into its status.
    pub(crate) fn into_info(
        self,
        begun: Option<AttemptStartRecord>,
        progress: Option<Value>,
        is_running: bool,
    ) -> TaskInfo {
        let attempt = begun.as_ref().map_or(0, |begun| begun.attempt).max(self.attempt);
        let (state, until_ms, attempt_started_ms) = match (self.end, begun) {
            (Some(TaskOutcome { at_ms, state }), _) => (state, Some(at_ms), None),
            (None, Some(AttemptStartRecord { worker, since_ms, cluster_ms, .. })) if is_running => {
                (TaskState::Running { worker, since_ms }, None, cluster_ms.or(Some(since_ms)))
            }
            (None, _) => (TaskState::Waiting, None, None),
        };
        let is_ending = is_running && state == TaskState::Cancelled;
        let is_abandoned = state == TaskState::Waiting && attempt > self.attempt;
        let progress = progress.unwrap_or(self.progress);
        let Self { order, since_ms, why, .. } = self;
        TaskInfo {
            order,
            state,
            is_ending,
            attempt,
            progress,
            why,
            since_ms,
            until_ms,
            revision: 0,
            attempt_started_ms,
            is_abandoned,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use service_recipes::from_json;
    use service_recipes::to_json;

    /// A task is running while it has a claim and has not ended, and its attempt number never decreases.
    #[test]
    fn status_follows_from_keys() {
        let record =
            TaskRecord::new(TaskSpec::new("a", "b", "program", json!(1)), ClusterTime::from_exact_ms(5));
        let begun = AttemptStartRecord { attempt: 2, worker: "w".into(), since_ms: 7, cluster_ms: None };
        let running = TaskState::Running { worker: "w".into(), since_ms: 7 };
        assert_eq!(record.clone().into_info(None, None, false).state, TaskState::Waiting);
        let known = record.clone().into_info(Some(begun.clone()), Some(json!(0.5)), true);
        assert_eq!((known.state, known.attempt, known.progress), (running, 2, json!(0.5)));
        let lost = record.clone().into_info(Some(begun.clone()), None, false);
        assert_eq!((lost.state, lost.attempt), (TaskState::Waiting, 2));
        let end = Some(TaskOutcome { at_ms: 9, state: TaskState::Done { result: json!({"code": 0}) } });
        let over = TaskRecord { end, attempt: 2, ..record };
        assert_eq!(from_json::<TaskRecord>(to_json(&over).as_bytes()), Some(over.clone()));
        let known = over.clone().into_info(Some(begun), None, true);
        assert_eq!((known.state.word(), known.until_ms, known.is_ending), ("done", Some(9), false));
        let called_off =
            TaskRecord { end: Some(TaskOutcome { at_ms: 9, state: TaskState::Cancelled }), ..over };
        let known = [true, false].map(|is_running| called_off.clone().into_info(None, None, is_running));
        assert_eq!(
            known.map(|known| (known.state.word(), known.is_ending)),
            [("cancelled", true), ("cancelled", false)]
        );
    }

    /// People see wall time, while the queue's order and an attempt's duration use cluster time. Records of older releases have only
    /// the first, which then serves for both.
    #[test]
    fn order_and_durations_use_cluster_time() {
        let record =
            TaskRecord::new(TaskSpec::new("a", "b", "program", json!(1)), ClusterTime::new(5, 5, 1_000));
        let begun =
            AttemptStartRecord { attempt: 1, worker: "w".into(), since_ms: 1_007, cluster_ms: Some(7) };
        assert_eq!(record.queue_entry().since_ms, 5);
        let known = record.clone().into_info(Some(begun), None, true);
        assert_eq!((known.since_ms, known.attempt_started_ms()), (1_005, Some(7)));

        let record: TaskRecord =
            from_json(json!({"order": record.order, "since_ms": 3}).to_string().as_bytes()).unwrap();
        let begun = from_json(br#"{"attempt":1,"worker":"w","since_ms":4}"#);
        assert_eq!(record.queue_entry().since_ms, 3);
        assert_eq!(record.into_info(begun, None, true).attempt_started_ms(), Some(4));
    }
}
