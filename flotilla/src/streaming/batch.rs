//! Waits for the end of a batch, and stops it on a signal.

use crate::delay_notice::DelayNotice;
use crate::escape;
use crate::kv::Failure;
use crate::signals::Signals;
use service_stream::{Begun, Jobs};
use service_work::{Known, State};
use std::time::Duration;
use tokio::time::timeout;

/// How often the tasks are read without a change: workers come and go unannounced.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Catch the signals before the batch begins, or one could leave it running.
pub(super) async fn wait(jobs: &Jobs, begun: &Begun, mut signals: Signals) -> Result<(), Failure> {
    let name = &begun.name;
    let continues = |cause: &str| {
        format!("{cause}; the batch of {name} may continue, `flotilla stream stop {name}` stops it")
    };
    let signal = tokio::select! {
        ended = follow(jobs, begun) => return match ended {
            Ok(None) => Ok(()),
            Ok(Some(why)) => Err(Failure::Failed(format!("{name} {why}"))),
            Err(error) => Err(Failure::Failed(continues(&error.to_string()))),
        },
        signal = signals.recv() => signal,
    };
    let outcome = tokio::select! {
        stopped = jobs.stop_tasks(begun) => match stopped {
            Ok(()) => format!("the batch of {name} was stopped"),
            Err(error) => continues(&error.to_string()),
        },
        _ = signals.recv_order() => continues("interrupted again"),
    };
    Err(Failure::Interrupted(signal, outcome))
}

/// Returns once the batch is over: with the reason, unless it is done.
async fn follow(jobs: &Jobs, begun: &Begun) -> Result<Option<String>, client::Error> {
    let mut notice = DelayNotice::default();
    loop {
        let tasks = jobs.tasks(&begun.name).await?;
        let own: Vec<&Known> = tasks.iter().filter(|task| begun.tasks.contains(&task.order.name)).collect();
        if own.len() < begun.tasks.len() {
            return Ok(Some("was removed".to_owned()));
        }
        if let Some(why) = own.iter().find_map(|task| failure(&task.state)) {
            // Its other parts would otherwise keep the next batch from starting.
            jobs.stop_tasks(begun).await.or_else(|error| match error {
                client::Error::NotFound => Ok(()),
                error => Err(error),
            })?;
            return Ok(Some(why));
        }
        if own.iter().all(|task| task.state.is_over()) {
            return Ok(None);
        }
        notice.update(&begun.name, jobs.delay(&own).await?.as_deref());
        if let Ok(changed) = timeout(POLL_INTERVAL, jobs.changed(&begun.name, &tasks)).await {
            changed?;
        }
    }
}

fn failure(state: &State) -> Option<String> {
    match state {
        State::Failed { why } => Some(format!("failed: {}", escape::line(why))),
        State::Cancelled => Some("was stopped".to_owned()),
        State::Waiting | State::Running { .. } | State::Done { .. } => None,
    }
}
