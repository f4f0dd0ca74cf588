//! Waits for a job on behalf of a command: explains delays, cancels the job on a signal, and reports skipped input.

use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::print_note;
use service_cli::{Failure, ShutdownSignal};
use std::time::Duration;
use tokio::time::Instant;

/// Every task waits briefly for a worker. Only a delay that lasts this long is reported.
const DELAY_MIN: Duration = Duration::from_secs(2);

/// Tells the user on stderr why a job makes no progress.
#[derive(Debug, Default)]
pub struct DelayNoticePrinter {
    /// When the current delay began.
    since: Option<Instant>,
    /// The last reason that was printed.
    reported: String,
}

impl DelayNoticePrinter {
    /// Takes the job's current reason for a delay. Prints it unless it is brief or the same as the last.
    pub fn report_delay_reason(&mut self, job: &str, reason: Option<&str>) {
        let Some(reason) = reason else {
            self.since = None;
            return;
        };
        if self.since.get_or_insert_with(Instant::now).elapsed() >= DELAY_MIN && self.reported != reason {
            print_note(&format!("{job}: {reason}"));
            reason.clone_into(&mut self.reported);
        }
    }
}

/// Waits for `end`, or runs `cancel` after a signal and fails with its message and exit code 130. `advice` tells the user how to stop
/// the job if the cluster fails or a second signal arrives. Catch the `signals` before the job starts, or one could leave it running.
pub async fn wait_or_cancel<T>(
    mut signals: ShutdownSignalReceiver,
    end: impl Future<Output = Result<T, client::Error>>,
    cancel: impl Future<Output = Result<String, client::Error>>,
    advice: &str,
) -> Result<T, Failure> {
    tokio::select! {
        ended = end => return ended.map_err(|error| Failure::Failed(format!("{error}; {advice}"))),
        _ = signals.recv() => {}
    }
    let message = tokio::select! {
        cancelled = cancel => cancelled.unwrap_or_else(|error| format!("{error}; {advice}")),
        _ = signals.recv_force_quit() => format!("interrupted again; {advice}"),
    };
    Err(Failure::Interrupted(ShutdownSignal::Interrupt, message))
}

/// Prints what a finished job has skipped. With `is_strict`, that is a failure.
pub fn report_skipped(job: &str, skipped: &[String], is_strict: bool) -> Result<(), Failure> {
    skipped.iter().for_each(|line| print_note(line));
    if is_strict && !skipped.is_empty() {
        return Err(Failure::Failed(format!("{job} skipped some of its input, and --strict is set")));
    }
    Ok(())
}
