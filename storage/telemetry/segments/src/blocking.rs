//! Keeps long computations off the threads that also run Raft.

use proto::{Code, Error};
use std::any::Any;

/// Runs `work` on a thread for blocking work. Dropping the future does not stop it.
///
/// # Errors
/// [`Code::Internal`] if it panics or the node is stopping.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    // With the result's type erased, all callers share one type of task.
    match common::task::spawn_blocking(move || Box::new(work()) as Box<dyn Any + Send>).await {
        Ok(result) => Ok(*result.downcast().expect("a task returns the result of its work")),
        Err(error) => Err(Error::new(Code::Internal, format!("a computation did not finish: {error}"))),
    }
}
