//! Joins a benchmark's concurrent tasks, and locks the state that they share.

use anyhow::Result;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::task::JoinSet;

/// The results of all tasks, in the order in which they end. The first failure aborts the others.
pub(crate) async fn join_tasks<T: 'static>(mut tasks: JoinSet<Result<T>>) -> Result<Vec<T>> {
    let mut results = Vec::new();
    while let Some(done) = tasks.join_next().await {
        results.push(done??);
    }
    Ok(results)
}

/// Ignores poisoning: shared state is consistent between calls, and a panic is reported when its task is joined.
pub(crate) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
