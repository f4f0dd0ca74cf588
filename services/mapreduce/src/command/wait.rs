//! Waits for a job, cancels it on a signal, and reports how it ended.

use client::{Client, Error};
use service_cli::output::write_text;
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::{Failure, escape};
use service_host::ensure_service_space;
use service_mapreduce_engine::{JobState, JobStatus, MapReduceClient};
use service_work_engine::WorkClient;
use service_work_ui::{DelayNoticePrinter, wait_or_cancel};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait for a worker, and the poll interval.
const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
const WORKER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Fails if no worker can run the job. Waits briefly, because a worker that has just started takes a moment to register.
pub(super) async fn check_workers(client: &Client) -> Result<(), Failure> {
    let orders = WorkClient::new(client);
    ensure_service_space(client, service_work_engine::SPACE).await?;
    let (until, mut notice) = (Instant::now() + WORKER_TIMEOUT, DelayNoticePrinter::default());
    loop {
        let workers = orders.workers().await?;
        let can = |kind: &str| workers.iter().any(|worker| worker.kinds.contains(kind));
        if can("map") && can("reduce") {
            return Ok(());
        }
        if Instant::now() >= until {
            let why =
                "no worker is available for the job, so it was not submitted: `flotilla worker` starts one";
            return Err(Failure::Failed(why.to_owned()));
        }
        notice.report_delay_reason("mapreduce", Some("waiting for a worker"));
        sleep(WORKER_POLL_INTERVAL).await;
    }
}

/// Waits for a job's end and passes each state to `show`.
pub(super) async fn wait_for_job(
    jobs: &MapReduceClient,
    id: &str,
    signals: ShutdownSignalReceiver,
    show: impl FnMut(&JobStatus),
) -> Result<JobStatus, Failure> {
    let end = async {
        match jobs.wait(id, show).await {
            Err(Error::NotFound) => Ok(None),
            ended => ended.map(Some),
        }
    };
    let advice = format!("job {id} may continue, `flotilla mapreduce cancel {id}` stops it");
    let ended = wait_or_cancel(signals, end, cancel_job(jobs, id), &advice).await?;
    ended.ok_or_else(|| Failure::Failed(format!("there is no job {id}")))
}

/// Cancels a job and returns a message that describes the result.
pub(super) async fn cancel_job(jobs: &MapReduceClient, id: &str) -> Result<String, Error> {
    jobs.cancel(id).await?;
    Ok(match jobs.look(id).await?.ok_or(Error::NotFound)?.state {
        JobState::Cancelled => format!("job {id} was cancelled"),
        JobState::Failed => format!("job {id} had already failed"),
        JobState::Done | JobState::Running => format!("job {id} had already written its output, which stays"),
    })
}

/// Prints what a finished job has skipped. With `is_strict`, that is a failure.
pub(super) async fn report_skipped(
    jobs: &MapReduceClient,
    ended: &JobStatus,
    is_strict: bool,
) -> Result<(), Failure> {
    service_work_ui::report_skipped(
        &format!("job {}", ended.id),
        &jobs.describe_skipped(ended).await?,
        is_strict,
    )
}

/// Prints the output folder, or returns the job's error.
pub(super) fn report_outcome(ended: &JobStatus) -> Result<(), Failure> {
    require_success(ended)?;
    let seconds = ended.until_ms.unwrap_or(ended.since_ms).saturating_sub(ended.since_ms) as f64 / 1e3;
    let (id, folder) = (&ended.id, ended.job.output_folder());
    Ok(write_text(&format!("job {id} done in {seconds:.1}s, its output is in {}\n", folder.display()))?)
}

/// The error of a job that has failed or was cancelled.
pub(super) fn require_success(ended: &JobStatus) -> Result<(), Failure> {
    let id = &ended.id;
    match ended.state {
        JobState::Done => Ok(()),
        JobState::Cancelled => Err(Failure::Failed(format!("job {id} was cancelled"))),
        JobState::Failed | JobState::Running => {
            let why = escape::escape_line(ended.why.as_deref().unwrap_or("no reason was recorded"));
            Err(Failure::Failed(format!(
                "job {id} failed: {why}; `flotilla mapreduce logs {id}` shows details"
            )))
        }
    }
}
