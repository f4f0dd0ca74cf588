//! Reads whose cost is bounded however many tasks there are, for views that refresh by themselves.

use crate::key_layout::{self, QUEUE, TaskId, TaskKeyKind, parse_queue_key};
use crate::record::{TaskQueueEntry, TaskRecord};
use crate::task::{TaskInfo, TaskState};
use crate::task_cache::CachedJobTasks;
use crate::work_client::WorkClient;
use client::{Error, Range};
use service_recipes::{from_json, missing_space_as_empty};
use std::collections::HashSet;

/// What a bounded read finds of a job's tasks.
pub enum JobTaskOverview {
    /// All of them.
    Complete(Vec<TaskInfo>),
    /// The job has too many to read.
    TooLarge {
        /// Whether a worker has claimed one.
        has_running: bool,
        /// Whether one waits or runs.
        has_unfinished: bool,
    },
}

/// What the first keys of the queue hold.
pub struct QueueSample {
    /// The tasks that wait for a worker, in descending key order.
    pub unclaimed: Vec<UnclaimedTask>,
    /// Whether the queue may hold more.
    pub is_truncated: bool,
}

/// A task that no worker has claimed.
pub struct UnclaimedTask {
    /// Its job.
    pub job: String,
    /// The kind of executor that runs it.
    pub kind: String,
    /// The only worker that may run it.
    pub on: Option<String>,
}

/// Reads a job's tasks if they have at most `keys_max` keys. Each has one to four.
pub async fn read_task_overview(
    work: &WorkClient,
    job: &str,
    keys_max: usize,
) -> Result<JobTaskOverview, Error> {
    let records =
        work.space.scan(Range::prefix(key_layout::states_prefix(job))).collect(keys_max + 1).await?;
    if records.len() <= keys_max {
        return Ok(JobTaskOverview::Complete(CachedJobTasks::from_scan(job, &records).task_infos()));
    }
    let any_task = TaskId::new(job, "");
    let (running, open) = tokio::try_join!(
        work.space.last(any_task.state_key(TaskKeyKind::Running), None, 1),
        work.space.last(any_task.open_key(), None, 1),
    )?;
    Ok(JobTaskOverview::TooLarge {
        has_running: !running.records.is_empty(),
        has_unfinished: !open.records.is_empty(),
    })
}

/// Reads the first `keys_max` keys of the queue, which all jobs share.
pub async fn sample_queue(work: &WorkClient, keys_max: usize) -> Result<QueueSample, Error> {
    let queue = missing_space_as_empty(work.space.scan(Range::prefix(QUEUE)).collect(keys_max).await)?;
    let (mut taken, mut unclaimed) = (HashSet::new(), Vec::new());
    // In reverse, a task's `taken` key precedes its `open` key.
    for record in queue.iter().rev() {
        let Some((task, is_taken)) = parse_queue_key(&record.key) else { continue };
        if is_taken {
            taken.insert(task);
        } else if !taken.contains(&task)
            && let Some(entry) = from_json::<TaskQueueEntry>(&record.value)
        {
            unclaimed.push(UnclaimedTask { job: task.job, kind: entry.kind, on: entry.on });
        }
    }
    Ok(QueueSample { unclaimed, is_truncated: queue.len() >= keys_max })
}

/// The name of one of a job's last `tasks_max` tasks that failed after `since_ms`, and the reason.
pub async fn find_failed_task(
    work: &WorkClient,
    job: &str,
    since_ms: u64,
    tasks_max: u32,
) -> Result<Option<(String, String)>, Error> {
    let prefix = TaskId::new(job, "").state_key(TaskKeyKind::Record);
    let page = work.space.last(prefix, None, tasks_max).await?;
    Ok(page.records.iter().find_map(|record| {
        let TaskRecord { order, end, .. } = from_json(&record.value)?;
        let TaskState::Failed { why } = end.filter(|end| end.at_ms > since_ms)?.state else { return None };
        Some((order.name, why))
    }))
}
