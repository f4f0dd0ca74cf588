//! Waits for a job, cancels it on a signal, and reports how it ended.

use crate::delay_notice::{DelayNotice, note};
use crate::escape;
use crate::kv::Failure;
use crate::output::write_text;
use crate::signals::Signals;
use client::{Client, Error};
use service_host::found_space;
use service_mapreduce::{Jobs, Seen, State};
use service_work::Orders;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a worker is waited for, and the pause between looks.
const WORKER_TIME: Duration = Duration::from_secs(5);
const WORKER_PAUSE: Duration = Duration::from_millis(100);

/// Refuses a job that no worker would begin. A worker that has just started is seen a moment later.
pub(super) async fn check_workers(client: &Client) -> Result<(), Failure> {
    let orders = Orders::new(client);
    found_space(client, service_work::SPACE).await?;
    let (until, mut notice) = (Instant::now() + WORKER_TIME, DelayNotice::default());
    loop {
        let workers = orders.workers().await?;
        let can = |kind: &str| workers.iter().any(|worker| worker.kinds.contains(kind));
        if can("map") && can("reduce") {
            return Ok(());
        }
        if Instant::now() >= until {
            let why =
                "no worker is there to do the job, so it was not submitted: `flotilla worker` starts one";
            return Err(Failure::Failed(why.to_owned()));
        }
        notice.update("mapreduce", Some("waiting for a worker"));
        sleep(WORKER_PAUSE).await;
    }
}

/// Waits for a job's end and passes each state to `show`. Catch the signals before submitting the job, or one could leave it running.
pub(super) async fn wait(
    jobs: &Jobs,
    id: &str,
    mut signals: Signals,
    show: impl FnMut(&Seen),
) -> Result<Seen, Failure> {
    let continues =
        |cause: &str| format!("{cause}; job {id} may continue, `flotilla mapreduce cancel {id}` stops it");
    let signal = tokio::select! {
        ended = jobs.wait(id, show) => return ended.map_err(|error| match error {
            Error::NotFound => Failure::Failed(format!("there is no job {id}")),
            error => Failure::Failed(continues(&error.to_string())),
        }),
        signal = signals.recv() => signal,
    };
    let outcome = tokio::select! {
        cancelled = cancel(jobs, id) => cancelled.unwrap_or_else(|error| continues(&error.to_string())),
        _ = signals.recv_order() => continues("interrupted again"),
    };
    Err(Failure::Interrupted(signal, outcome))
}

/// Cancels a job, and says what became of it.
pub(super) async fn cancel(jobs: &Jobs, id: &str) -> Result<String, Error> {
    jobs.cancel(id).await?;
    Ok(match jobs.look(id).await?.ok_or(Error::NotFound)?.state {
        State::Cancelled => format!("job {id} was called off"),
        State::Failed => format!("job {id} had already failed"),
        State::Done | State::Running => format!("job {id} had already written its output, which stays"),
    })
}

/// Prints what a finished job has skipped. With `is_strict`, that is a failure.
pub(super) async fn report_skipped(jobs: &Jobs, ended: &Seen, is_strict: bool) -> Result<(), Failure> {
    let skipped = jobs.skipped(ended).await?;
    skipped.iter().for_each(|line| note(line));
    if is_strict && !skipped.is_empty() {
        return Err(Failure::Failed(format!(
            "job {} skipped some of its input, and --strict is set",
            ended.id
        )));
    }
    Ok(())
}

/// Tells how a job has ended.
pub(super) fn outcome(ended: &Seen) -> Result<(), Failure> {
    let id = &ended.id;
    match ended.state {
        State::Done => {
            let seconds =
                ended.until_ms.unwrap_or(ended.since_ms).saturating_sub(ended.since_ms) as f64 / 1e3;
            let folder = ended.job.folder.join(&ended.job.output);
            Ok(write_text(&format!(
                "job {id} done in {seconds:.1}s, its output is in {}\n",
                folder.display()
            ))?)
        }
        State::Cancelled => Err(Failure::Failed(format!("job {id} was called off"))),
        State::Failed | State::Running => {
            let why = escape::line(ended.why.as_deref().unwrap_or("no reason was recorded"));
            Err(Failure::Failed(format!("job {id} failed: {why}; `flotilla mapreduce logs {id}` tells more")))
        }
    }
}
