//! Singleton tasks: the owner keeps rewriting a key, and the other processes poll it.
//!
//! Each renewal is a compare-and-set. A process that sees the key unchanged for [`LIFETIME`] on its monotonic clock takes
//! over; the owner stops [`HOLDING_MAX`] after the *start* of its last successful renewal. The observer starts counting
//! later, when it sees that renewal, so the owner stops first unless one clock runs a quarter faster than another. This
//! needs no lease or shared clock.
//!
//! A write sent before the task stopped may still take effect. If that matters, make it conditional or include the
//! [token](SingletonClaim::token). Deleting the key stops the task at the owner's next renewal.
//!
//! Renewals and polls follow the [timer grid](proto::timer_grid), so that those of a process's tasks share Raft rounds and log syncs.

use crate::records::linearizable_client;
use client::{Client, Code, Error, Revision, Version, WritePrecondition};
use proto::timer_grid::next_line;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How long a key must have been unchanged before another process takes it.
const LIFETIME: Duration = Duration::from_secs(8);

/// How long the task may run after the start of the last successful renewal.
const HOLDING_MAX: Duration = Duration::from_secs(6);

/// The renewal and polling interval.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);

/// The delay after a failed read or renewal.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The release timeout. Without a release, other processes wait for [`LIFETIME`].
const RELEASE_TIME: Duration = Duration::from_millis(300);

/// A task that one process runs at a time, while it can reach the cluster.
#[derive(Clone, Debug)]
pub struct SingletonTask {
    client: Client,
    key: String,
    /// The key's value while this process owns it.
    worker: String,
}

/// The key's version and revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClaimKeyVersion {
    version: Version,
    revision: Revision,
}

/// This process's ownership of a singleton task.
#[derive(Debug)]
pub struct SingletonClaim {
    mark: ClaimKeyVersion,
    /// The start time of the write that produced `mark`.
    since: Instant,
    token: u64,
}

/// Another process's renewal, and when this process first saw it.
struct ObservedRenewal {
    mark: ClaimKeyVersion,
    at: Instant,
}

impl SingletonClaim {
    /// The fencing token, which increases with each owner; a lower one comes from a stale owner.
    pub fn token(&self) -> u64 {
        self.token
    }
}

impl SingletonTask {
    /// The singleton task under `key`. `worker` must be unique among the participants.
    pub fn new(client: &Client, key: impl Into<String>, worker: impl Into<String>) -> Self {
        Self { client: linearizable_client(client), key: key.into(), worker: worker.into() }
    }

    /// Waits until this process owns the task. Ownership expires within seconds unless [`run`](Self::run) renews it.
    pub async fn begin(&self) -> SingletonClaim {
        let mut seen = None;
        loop {
            match self.try_acquire(&mut seen).await {
                Ok(Some(turn)) => return turn,
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(key = self.key, %error, "cannot read the singleton task's owner")
                }
            }
            sleep_until(next_poll(seen.as_ref().map(|renewal| renewal.at))).await;
        }
    }

    async fn try_acquire(&self, seen: &mut Option<ObservedRenewal>) -> Result<Option<SingletonClaim>, Error> {
        let expect = match self.read_owner().await? {
            None => WritePrecondition::Absent,
            // This process's own claim, left by a stop or a lost reply; the task is not running.
            Some((mark, true)) => mark.unchanged_condition(),
            Some((mark, false)) => match seen {
                Some(ObservedRenewal { mark: same, at }) if *same == mark => match at.elapsed() >= LIFETIME {
                    true => mark.unchanged_condition(),
                    false => return Ok(None),
                },
                _ => {
                    *seen = Some(ObservedRenewal { mark, at: Instant::now() });
                    return Ok(None);
                }
            },
        };
        let written = self.write_claim(expect).await?;
        Ok(written.map(|(mark, since)| SingletonClaim { mark, since, token: mark.revision.0 }))
    }

    /// Runs `work` while renewing ownership; `None` if ownership was lost and `work` was dropped.
    pub async fn run<T>(&self, turn: &mut SingletonClaim, work: impl Future<Output = T>) -> Option<T> {
        enum RenewalLoopEvent<T> {
            Changed(Option<(ClaimKeyVersion, Instant)>),
            Ended(T),
        }
        let mut work = pin!(work);
        loop {
            let until = turn.since + HOLDING_MAX;
            let next = async {
                tokio::select! {
                    biased;
                    changed = self.renew_claim_when_due(turn) => RenewalLoopEvent::Changed(changed),
                    result = &mut work => RenewalLoopEvent::Ended(result),
                }
            };
            match run_until_deadline(until, next).await? {
                RenewalLoopEvent::Ended(result) => return Some(result),
                RenewalLoopEvent::Changed(changed) => (turn.mark, turn.since) = changed?,
            }
        }
    }

    /// Renews the key when due, with retries; `None` if this process no longer owns it.
    async fn renew_claim_when_due(&self, turn: &SingletonClaim) -> Option<(ClaimKeyVersion, Instant)> {
        sleep_until(next_round(turn.since)).await;
        let mut mark = turn.mark;
        loop {
            if let Ok(Some(changed)) = self.write_claim(mark.unchanged_condition()).await {
                return Some(changed);
            }
            // An earlier try may have taken effect without an answer.
            match self.read_owner().await {
                Ok(Some((found, true))) => mark = found,
                Ok(_) => return None,
                Err(error) => {
                    tracing::debug!(key = self.key, %error, "cannot read the singleton task's owner")
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Releases ownership, so that another process need not wait.
    pub async fn end(&self, turn: SingletonClaim) {
        let ended =
            timeout(RELEASE_TIME, self.client.delete_if(&self.key, turn.mark.unchanged_condition())).await;
        if !matches!(ended, Ok(Ok(_))) {
            tracing::debug!(
                key = self.key,
                ?ended,
                "release failed: other processes wait for the claim to expire"
            );
        }
    }

    /// The key's version and whether this process owns it; `None` if the key is absent.
    async fn read_owner(&self) -> Result<Option<(ClaimKeyVersion, bool)>, Error> {
        let value = self.client.get(&self.key).await?;
        Ok(value.map(|value| {
            let mark = ClaimKeyVersion { version: value.version, revision: value.revision };
            (mark, value.bytes == self.worker.as_bytes())
        }))
    }

    /// Writes this process's name if `expect` holds, or else returns `None`. Also returns when the write began.
    async fn write_claim(
        &self,
        expect: WritePrecondition,
    ) -> Result<Option<(ClaimKeyVersion, Instant)>, Error> {
        let since = Instant::now();
        let mark = match self.client.put_if(&self.key, &self.worker, expect).await {
            Ok(written) => Some(ClaimKeyVersion { version: written.version, revision: written.revision }),
            Err(Error::VersionMismatch { .. }) => None,
            // The task may be what frees space. Unlike a put, a transaction passes a full node, but it returns no version.
            Err(Error::Rejected { code: Code::InsufficientStorage, .. }) => {
                let claim = self.client.transaction().when(&self.key, expect).put(&self.key, &self.worker);
                let owner = if claim.commit().await?.held { self.read_owner().await? } else { None };
                owner.and_then(|(mark, is_own)| is_own.then_some(mark))
            }
            Err(error) => return Err(error),
        };
        Ok(mark.map(|mark| (mark, since)))
    }
}

impl ClaimKeyVersion {
    /// The condition that the key has been neither changed nor recreated.
    fn unchanged_condition(self) -> WritePrecondition {
        WritePrecondition::Exactly { version: self.version, revision: self.revision }
    }
}

/// The time of the first renewal or poll after `moment`; at most [`RENEW_INTERVAL`] later.
fn next_round(moment: Instant) -> Instant {
    next_line(moment.into_std(), RENEW_INTERVAL).into()
}

/// When to read the key again: in the next round, or as soon as the renewal that was first seen at `seen_at` expires.
fn next_poll(seen_at: Option<Instant>) -> Instant {
    let now = Instant::now();
    let (round, expiry) = (next_round(now), seen_at.map(|at| at + LIFETIME));
    expiry.filter(|expiry| now < *expiry).map_or(round, |expiry| expiry.min(round))
}

/// Runs `future` until the deadline. Checks the clock before each poll, because timers may fire late after a process pause.
async fn run_until_deadline<T>(until: Instant, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut timer = pin!(sleep_until(until));
    poll_fn(|context| {
        if Instant::now() >= until || timer.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        future.as_mut().poll(context).map(Some)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls meet on the grid, which delays no takeover. After a takeover has failed, they return to the grid.
    #[tokio::test(start_paused = true)]
    async fn the_grid_delays_no_takeover() {
        let start = Instant::now();
        proto::timer_grid::set_simulated_origin(start.into_std());
        sleep(Duration::from_millis(300)).await;
        let seen_at = Instant::now();
        assert_eq!(next_poll(None), start + RENEW_INTERVAL);
        for expected_ms in [2_000, 4_000, 6_000, 8_000, 8_300, 10_000] {
            sleep_until(next_poll(Some(seen_at))).await;
            assert_eq!(start.elapsed().as_millis(), expected_ms);
        }
    }

    /// Work past its deadline is not polled again, even if no timer has fired.
    #[tokio::test(start_paused = true)]
    async fn the_clock_is_looked_at_first() {
        let now = Instant::now();
        assert_eq!(run_until_deadline(now, async { "went on" }).await, None);
        assert_eq!(run_until_deadline(now + RENEW_INTERVAL, async { "went on" }).await, Some("went on"));
        assert_eq!(run_until_deadline(now + RENEW_INTERVAL, std::future::pending::<()>()).await, None);
        assert_eq!(Instant::now(), now + RENEW_INTERVAL);
    }
}
