//! The time limits of one attempt, which grow with its size.

use crate::health::ResponseWaitKind;
use std::time::Duration;
use tokio::time::Instant;

/// The slowest assumed link, in bytes per second. A batch's timeout grows by its transfer time; otherwise a large value
/// would time out on every retry.
const LINK_BYTES_PER_SECOND_MIN: u64 = 256 << 10;

/// Upper bound on the transfer time, more than the largest batch needs.
pub(crate) const TRANSFER_TIME_MAX: Duration = Duration::from_secs(30);

/// How long the client waits for one attempt.
#[derive(Clone, Debug)]
pub(crate) struct AttemptTimeouts {
    /// The deadline that the node receives.
    pub(crate) deadline: Instant,
    /// When the client stops waiting, from the start of the attempt.
    pub(crate) timeout: Duration,
    /// What the failure detector waits for; with `None` the attempt is never abandoned early.
    pub(crate) wait: Option<ResponseWaitKind>,
}

impl AttemptTimeouts {
    /// Gives the node `time` from now, and waits `grace` longer for it to report the request's outcome.
    pub(crate) fn new(time: Duration, grace: Duration, wait: Option<ResponseWaitKind>) -> Self {
        Self { deadline: Instant::now() + time, timeout: time + grace, wait }
    }

    /// Extends the wait, so that a node does not count as silent while a body may still be in transit.
    pub(super) fn add_transfer_time(&mut self, body: &[u8]) {
        if let Some(ResponseWaitKind::Reply { at_least }) = &mut self.wait {
            *at_least += transfer_time(body.len());
        }
    }
}

/// The time allowed for sending this many bytes to a node.
pub(super) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 * 1_000 / LINK_BYTES_PER_SECOND_MIN).min(TRANSFER_TIME_MAX)
}
