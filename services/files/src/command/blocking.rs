//! Keeps disk work off the runtime's threads.

/// Runs disk work or hashing on a thread of its own, so that other requests continue.
pub(super) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match common::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down and will drop this task.
        Err(Err(_)) => std::future::pending().await,
    }
}
