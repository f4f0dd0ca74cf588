//! Tells the user on stderr why a job that a command waits for makes no progress.

use crate::escape;
use crate::output::write_stderr;
use std::time::Duration;
use tokio::time::Instant;

/// Every task waits briefly for a worker. Only a delay that lasts this long is reported.
const DELAY_MIN: Duration = Duration::from_secs(2);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct DelayNotice {
    /// When the current delay began.
    since: Option<Instant>,
    /// The last reason that was printed.
    reported: String,
}

impl DelayNotice {
    /// Takes the job's current reason for a delay. Prints it unless it is brief or the same as the last.
    pub(crate) fn update(&mut self, job: &str, reason: Option<&str>) {
        let Some(reason) = reason else {
            self.since = None;
            return;
        };
        if self.since.get_or_insert_with(Instant::now).elapsed() >= DELAY_MIN && self.reported != reason {
            note(&format!("{job}: {reason}"));
            reason.clone_into(&mut self.reported);
        }
    }
}

/// Prints a line on stderr. A closed stderr must not end a command that waits for a job.
pub(crate) fn note(line: &str) {
    if let Err(error) = write_stderr(&format!("{}\n", escape::line(line))) {
        tracing::debug!(%error, "cannot write to stderr");
    }
}
