//! Spawns tasks without compiling tokio's task machinery for each.
//!
//! tokio instantiates some hundred functions for every type of future that is spawned. These helpers box the future first, which
//! costs one allocation and leaves one task type for each type of result. `clippy.toml` points the direct calls here.

#![expect(clippy::disallowed_methods, reason = "these are the replacements")]

use std::pin::Pin;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Like [`tokio::spawn`].
#[track_caller]
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(future) as BoxedFuture<T>)
}

/// Like [`tokio::task::spawn_blocking`].
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> T + Send>)
}

/// Adds boxed tasks to a [`JoinSet`].
pub trait SpawnBoxed<T> {
    /// Like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, future: impl Future<Output = T> + Send + 'static) -> AbortHandle;
}

impl<T: Send + 'static> SpawnBoxed<T> for JoinSet<T> {
    #[track_caller]
    fn spawn_boxed(&mut self, future: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.spawn(Box::pin(future) as BoxedFuture<T>)
    }
}
