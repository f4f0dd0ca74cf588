//! What Overview shows about jobs: tasks that no worker can run, and recent failures.

use super::own_jobs::list_own_jobs;
use client::Error;
use futures_util::future::try_join_all;
use service_host::html::Tone;
use service_host::{Caller, Failure, HealthProblem, Host};
use service_work_engine::{SPACE, WaitReason, WorkClient, find_failed_task, sample_queue};
use service_work_ui::job_url;
use std::collections::BTreeMap;

/// How many keys of the queue, how many of the latest jobs, and how many of each job's last tasks are examined.
const QUEUE_KEYS_MAX: usize = 2_000;
const JOBS_MAX: usize = 20;
const TASKS_MAX: u32 = 100;

/// A failed task stays failed, so it counts as a problem only for this long.
const FAILURE_AGE_MS_MAX: u64 = 3_600_000;

pub(super) async fn find_problems(host: Host, _caller: Caller) -> Result<Vec<HealthProblem>, Failure> {
    let work = WorkClient::new(host.client());
    let (blocked, failed) = tokio::try_join!(find_blocked_tasks(&work), find_failed_jobs(&host, &work))?;
    Ok([blocked, failed].concat())
}

/// One problem for each reason. This includes the tasks of other services.
async fn find_blocked_tasks(work: &WorkClient) -> Result<Vec<HealthProblem>, Error> {
    let queue = sample_queue(work, QUEUE_KEYS_MAX).await?;
    let roster = work.fetch_worker_roster().await?;
    let mut blocked = BTreeMap::new();
    for task in queue.unclaimed {
        if let Some(reason) = roster.blocking_reason(&task.kind, task.on.as_deref())
            && reason != WaitReason::Busy
        {
            blocked.entry(reason.to_string()).or_insert((task.job, 0_usize)).1 += 1;
        }
    }
    let problems = blocked.into_iter().map(|(reason, (job, count))| {
        let summary = match count {
            1 => format!("A task of job {job} is {reason}"),
            _ if queue.is_truncated => format!("At least {count} tasks are {reason}"),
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
    let reads = Vec::from_iter(jobs.iter().map(|job| find_failed_task(work, &job.name, since_ms, TASKS_MAX)));
    let failures = try_join_all(reads).await?;
    let problems = jobs.iter().zip(failures).filter_map(|(job, failure)| {
        let (task, why) = failure?;
        let summary = format!("Task {task} of job {} failed: {why}", job.name);
        Some(HealthProblem::new(Tone::Warning, summary, job_url(SPACE, &job.name, None)))
    });
    Ok(problems.collect())
}
