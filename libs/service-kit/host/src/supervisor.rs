//! Restarts a part of a service after a failure or panic, with exponential backoff. Other parts are unaffected.

use crate::error::{Failure, PanicError};
use crate::host::Host;
use crate::status::{PartState, PartStatusTracker};
use common::backoff::Backoff;
use common::error::panic_message;
use futures_util::FutureExt;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause after a first failure; it doubles with each that follows.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The backoff resets after a part has run this long.
const STEADY_TIME: Duration = Duration::from_secs(60);

/// Runs `work` until it completes or its service stops, and restarts it after a failure.
pub(crate) async fn supervise<F>(part: &PartStatusTracker, host: &Host, work: impl Fn() -> F)
where
    F: Future<Output = Result<(), Failure>>,
{
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        let began = Instant::now();
        let ended = catch_panic(async { work().await }).await.unwrap_or_else(|panic| Err(panic.into()));
        let Err(failure) = ended else { return part.set_state(PartState::Done) };
        if host.is_stopping() {
            return;
        }
        if began.elapsed() >= STEADY_TIME {
            backoff.reset();
        }
        let pause = backoff.next_delay();
        part.record_failure(failure.to_string());
        let (node, service, name) = (host.node(), host.name(), part.status().name);
        tracing::warn!(%node, service, part = name, "part of a service failed, starts again in {pause:?}: {failure}");
        tokio::select! {
            biased;
            () = host.stopping() => return,
            () = sleep(pause) => {}
        }
    }
}

/// Runs `work` and converts a panic into an error.
pub(crate) async fn catch_panic<T>(work: impl Future<Output = T>) -> Result<T, PanicError> {
    // Partial state is dropped with the future after a panic: a service keeps its state in the cluster.
    AssertUnwindSafe(work)
        .catch_unwind()
        .await
        .map_err(|panic| PanicError(panic_message(&*panic).unwrap_or("without a word").to_owned()))
}
