//! Keeps long computations off the threads that also run Raft.

use proto::{Code, Error};

/// Runs `work` on a thread for blocking work. Dropping the future does not stop it.
///
/// # Errors
/// [`Code::Internal`] if it panics or the node is stopping.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let failed = |error| Error::new(Code::Internal, format!("a computation did not finish: {error}"));
    tokio::task::spawn_blocking(work).await.map_err(failed)
}
