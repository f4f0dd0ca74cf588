//! What Overview shows about jobs: tasks that no worker can run, and recent failures.

use super::list_own_jobs;
use crate::SPACE;
use crate::html::job_url;
use crate::key_layout::{QUEUE, TaskId, TaskKeyKind, parse_queue_key};
use crate::record::{TaskQueueEntry, TaskRecord};
use crate::roster::WaitReason;
use crate::task::TaskState;
use crate::work_client::WorkClient;
use client::{Client, Error, Range};
use futures_util::future::try_join_all;
use service_host::html::Tone;
use service_host::{Caller, Failure, HealthProblem, Host};
use service_recipes::{from_json, missing_space_as_empty};
use std::collections::{BTreeMap, HashSet};

/// How many keys of the queue, how many of the latest jobs, and how many of each job's last tasks are examined.
const QUEUE_KEYS_MAX: usize = 2_000;
const JOBS_MAX: usize = 20;
const TASKS_MAX: u32 = 100;

/// A failed task stays failed, so it counts as a problem only for this long.
const FAILURE_AGE_MS_MAX: u64 = 3_600_000;

pub(super) async fn find_problems(host: Host, _caller: Caller) -> Result<Vec<HealthProblem>, Failure> {
    let work = WorkClient::new(host.client());
    let (blocked, failed) =
        tokio::try_join!(find_blocked_tasks(&host, &work), find_failed_jobs(&host, &work))?;
    Ok([blocked, failed].concat())
}

/// One problem for each reason. This includes the tasks of other services.
async fn find_blocked_tasks(host: &Host, work: &WorkClient) -> Result<Vec<HealthProblem>, Error> {
    let queue = host.client().space(SPACE).scan(Range::prefix(QUEUE)).collect(QUEUE_KEYS_MAX).await;
    let (queue, roster) = (missing_space_as_empty(queue)?, work.fetch_worker_roster().await?);
    let (mut taken, mut blocked) = (HashSet::new(), BTreeMap::new());
    // In reverse, a task's `taken` key precedes its `open` key.
    for record in queue.iter().rev() {
        let Some((task, is_taken)) = parse_queue_key(&record.key) else { continue };
        if is_taken {
            taken.insert(task);
        } else if !taken.contains(&task)
            && let Some(entry) = from_json::<TaskQueueEntry>(&record.value)
            && let Some(reason) = roster.blocking_reason(&entry.kind, entry.on.as_deref())
            && reason != WaitReason::Busy
        {
            blocked.entry(reason.to_string()).or_insert((task.job, 0_usize)).1 += 1;
        }
    }
    let problems = blocked.into_iter().map(|(reason, (job, count))| {
        let summary = match count {
            1 => format!("A task of job {job} is {reason}"),
            _ if queue.len() >= QUEUE_KEYS_MAX => format!("At least {count} tasks are {reason}"),
            _ => format!("{count} tasks are {reason}"),
        };
        HealthProblem::new(Tone::Warning, summary, job_url(SPACE, &job, None))
    });
    Ok(problems.collect())
}

async fn find_failed_jobs(host: &Host, work: &WorkClient) -> Result<Vec<HealthProblem>, Error> {
    let mut jobs = list_own_jobs(work).await?;
    jobs.truncate(JOBS_MAX);
    let since_ms = host.cluster_time().await?.agreed_unix_ms().saturating_sub(FAILURE_AGE_MS_MAX);
    let space = host.client().space(SPACE);
    let reads = Vec::from_iter(jobs.iter().map(|job| find_failed_task(&space, &job.name, since_ms)));
    Ok(try_join_all(reads).await?.into_iter().flatten().collect())
}

async fn find_failed_task(space: &Client, job: &str, since_ms: u64) -> Result<Option<HealthProblem>, Error> {
    let prefix = TaskId::new(job, "").state_key(TaskKeyKind::Record);
    let page = space.last(prefix, None, TASKS_MAX).await?;
    Ok(page.records.iter().find_map(|record| {
        let TaskRecord { order, end, .. } = from_json(&record.value)?;
        let TaskState::Failed { why } = end.filter(|end| end.at_ms > since_ms)?.state else { return None };
        let summary = format!("Task {} of job {job} failed: {why}", order.name);
        Some(HealthProblem::new(Tone::Warning, summary, job_url(SPACE, job, None)))
    }))
}
