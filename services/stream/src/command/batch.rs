//! Waits for the end of a batch, and stops it on a signal.

use crate::jobs::{StartJobResponse, StreamJobClient};
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::{Failure, escape};
use service_work_engine::{TaskInfo, TaskState};
use service_work_ui::{DelayNoticePrinter, wait_or_cancel};
use std::time::Duration;
use tokio::time::timeout;

/// How often the tasks are polled without a change, because workers join and leave without an event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn wait_for_batch(
    jobs: &StreamJobClient,
    begun: &StartJobResponse,
    signals: ShutdownSignalReceiver,
) -> Result<(), Failure> {
    let name = &begun.name;
    let stop = async { jobs.stop_tasks(begun).await.map(|()| format!("the batch of {name} was stopped")) };
    let advice = format!("the batch of {name} may continue, `flotilla stream stop {name}` stops it");
    let why = wait_or_cancel(signals, follow_batch_tasks(jobs, begun), stop, &advice).await?;
    why.map_or(Ok(()), |why| Err(Failure::Failed(format!("{name} {why}"))))
}

/// Returns once the batch has ended, with the reason if it did not succeed.
async fn follow_batch_tasks(
    jobs: &StreamJobClient,
    begun: &StartJobResponse,
) -> Result<Option<String>, client::Error> {
    let mut notice = DelayNoticePrinter::default();
    loop {
        let tasks = jobs.tasks(&begun.name).await?;
        let own: Vec<&TaskInfo> =
            tasks.iter().filter(|task| begun.tasks.contains(&task.order.name)).collect();
        if own.len() < begun.tasks.len() {
            return Ok(Some("was removed".to_owned()));
        }
        if let Some(why) = own.iter().find_map(|task| failure_reason(&task.state)) {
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
        notice.report_delay_reason(&begun.name, jobs.delay_reason(&own).await?.as_deref());
        if let Ok(changed) = timeout(POLL_INTERVAL, jobs.changed(&begun.name, &tasks)).await {
            changed?;
        }
    }
}

fn failure_reason(state: &TaskState) -> Option<String> {
    match state {
        TaskState::Failed { why } => Some(format!("failed: {}", escape::escape_line(why))),
        TaskState::Cancelled => Some("was stopped".to_owned()),
        TaskState::Waiting | TaskState::Running { .. } | TaskState::Done { .. } => None,
    }
}
