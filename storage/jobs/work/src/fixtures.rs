//! Values that otherwise come only from a cluster, for the tests of the crates that present them.

use crate::record::TaskRecord;
use crate::roster::WorkerStatus;
use crate::task::{TaskInfo, TaskSpec, TaskState};
use serde_json::json;

/// A task of the job `a`.
pub fn task_info(name: &str, state: TaskState) -> TaskInfo {
    let record =
        TaskRecord::new(TaskSpec::new("a", name, "program", json!(1)), client::ClusterTime::from_exact_ms(5));
    TaskInfo { state, ..record.into_info(None, None, false) }
}

/// A worker with one slot.
pub fn worker_status(name: String) -> WorkerStatus {
    WorkerStatus { name, slots: 1, kinds: [].into(), running: None }
}
