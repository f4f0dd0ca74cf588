//! Waits while the cluster refuses new data. A restore's own burst of writes can cause a shortage that ends within seconds.

use crate::error::{Error, Result};
use common::backoff::Backoff;
use proto::ErrorClass;
use std::time::Duration;
use tokio::time::sleep;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));

/// Repeats `step` while the cluster has no room for it, with delays of `timeout` in all. The step must be resumable.
pub(super) async fn retry_while_full<T, F: Future<Output = Result<T>>>(
    timeout: Duration,
    step: impl Fn() -> F,
) -> Result<T> {
    let (mut backoff, mut remaining) = (RETRY_BACKOFF, timeout);
    loop {
        match Box::pin(step()).await {
            Err(error) if is_shortage(&error) && !remaining.is_zero() => {}
            result => return result,
        }
        let delay = backoff.next_delay().min(remaining);
        remaining -= delay;
        sleep(delay).await;
    }
}

/// Adds what to do, if a shortage has ended the restore.
pub(super) fn add_shortage_advice(error: Error) -> Error {
    if !is_shortage(&error) {
        return error;
    }
    error.into_unfinished(
        "the cluster has no room for the rest of the backup: ",
        "; give its nodes more memory (memory_bytes_max) or disk space, then run the same command to resume",
    )
}

/// A quota has the same class, with a reason. Waiting does not lift it.
fn is_shortage(error: &Error) -> bool {
    matches!(error, Error::Client(error) if error.class() == ErrorClass::StorageFull && error.reason().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::Code;
    use std::future::ready;
    use tokio::time::Instant;

    /// The seconds that a step takes and its error, if the cluster answers with `code` for `seconds`.
    async fn run_step(code: Code, seconds: u64) -> (u64, Option<String>) {
        let began_at = Instant::now();
        let step = || {
            let refusal = client::Error::Rejected { code: code.clone(), message: "no".to_owned() };
            ready(if began_at.elapsed().as_secs() < seconds { Err(Error::Client(refusal)) } else { Ok(()) })
        };
        let error = retry_while_full(Duration::from_secs(30), step).await.err();
        (began_at.elapsed().as_secs(), error.map(|error| add_shortage_advice(error).to_string()))
    }

    /// A passing shortage only delays a step, a lasting one ends with advice, and other errors end it at once.
    #[tokio::test(start_paused = true)]
    async fn a_passing_shortage_is_waited_out() {
        assert_eq!(run_step(Code::InsufficientStorage, 2).await, (3, None));
        let lasting = run_step(Code::InsufficientStorage, 60).await;
        assert!(matches!(lasting, (30, Some(why)) if why.ends_with("to resume")));
        let other = run_step(Code::BadRequest, 60).await;
        assert!(matches!(other, (0, Some(why)) if why.ends_with(": no")));
    }
}
