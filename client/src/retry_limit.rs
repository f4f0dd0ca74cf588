//! Bounds a loop that repeats calls: after a conflict with another writer, or after a write whose outcome is unknown.

use crate::{Client, Error};
use tokio::time::{Instant, sleep};

/// A loop may retry for this many of its client's deadlines, so that it outlasts a call that used up one.
const DEADLINES_MAX: u32 = 3;

/// A loop gets this many attempts however long they take: its process may have been paused.
const ATTEMPTS_MIN: u32 = 3;

/// The limit of one retry loop. Call [`begin_attempt`](Self::begin_attempt) at the top of the loop.
#[derive(Debug)]
pub struct RetryLimit<'a> {
    client: &'a Client,
    action: &'static str,
    /// Whether the loop goes on after a write that may have taken effect.
    repeats_unknown_outcomes: bool,
    attempts: u32,
    /// Set by the first retry, so that a long first attempt does not count.
    deadline: Option<Instant>,
}

impl Client {
    /// The limit of a loop that goes on only after attempts without effect. `action` completes "cannot ...".
    pub fn conflict_retries(&self, action: &'static str) -> RetryLimit<'_> {
        RetryLimit { client: self, action, repeats_unknown_outcomes: false, attempts: 0, deadline: None }
    }

    /// The limit of a loop that also goes on after [`Error::Indeterminate`].
    pub fn idempotent_retries(&self, action: &'static str) -> RetryLimit<'_> {
        RetryLimit { repeats_unknown_outcomes: true, ..self.conflict_retries(action) }
    }
}

impl RetryLimit<'_> {
    /// Returns at once for the first attempt and the first retry, and after the client's backoff for later ones.
    ///
    /// # Errors
    /// Three of the client's deadlines after the first retry, 30 s by default: [`Error::Unavailable`] for
    /// [conflicts](Client::conflict_retries), else [`Error::Indeterminate`].
    pub async fn begin_attempt(&mut self) -> Result<(), Error> {
        let (attempts, time) = (self.attempts, self.client.options.deadline * DEADLINES_MAX);
        self.attempts += 1;
        if attempts == 0 {
            return Ok(());
        }
        let now = Instant::now();
        if now >= *self.deadline.get_or_insert(now + time) && attempts >= ATTEMPTS_MIN {
            let why = "other writers keep changing its keys, or the cluster does not confirm writes";
            let last = format!("cannot {} within {time:?}: {why}", self.action);
            return Err(Error::unanswered(attempts, last, self.repeats_unknown_outcomes));
        }
        if attempts > 1 {
            sleep(self.client.core.shared.backoff_delay(attempts - 1)).await;
        }
        Ok(())
    }
}
