//! Spawns tasks and joins futures without compiling the machinery for each.
//!
//! tokio instantiates some hundred functions for every type of future that is spawned. These helpers box the future first, which
//! costs one allocation and leaves one task type for each type of result. `clippy.toml` points the direct calls here.

#![expect(clippy::disallowed_methods, reason = "these are the replacements")]

use futures_util::future::BoxFuture;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

/// Like [`tokio::spawn`].
#[track_caller]
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(future) as BoxFuture<'static, T>)
}

/// Like [`tokio::task::spawn_blocking`].
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> T + Send>)
}

/// Like [`futures_util::future::join_all`], for paths that can afford an allocation per future.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    let mut boxed: Vec<BoxFuture<'a, T>> = Vec::new();
    for future in futures {
        boxed.push(Box::pin(future));
    }
    Box::pin(collect_outputs(boxed))
}

async fn collect_outputs<T: Send>(futures: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let mut slots: Vec<Option<T>> = futures.iter().map(|_| None).collect();
    let mut erased: Vec<BoxFuture<'_, ()>> = Vec::with_capacity(futures.len());
    for (future, slot) in futures.into_iter().zip(&mut slots) {
        erased.push(Box::pin(async move { *slot = Some(future.await) }));
    }
    join_erased(erased).await;
    let mut outputs = Vec::with_capacity(slots.len());
    for slot in slots {
        outputs.push(slot.expect("every future has ended"));
    }
    outputs
}

fn join_erased(futures: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, Vec<()>> {
    Box::pin(futures_util::future::join_all(futures))
}

/// Adds boxed tasks to a [`JoinSet`].
pub trait SpawnBoxed<T> {
    /// Like [`JoinSet::spawn`].
    fn spawn_boxed(&mut self, future: impl Future<Output = T> + Send + 'static) -> AbortHandle;
}

impl<T: Send + 'static> SpawnBoxed<T> for JoinSet<T> {
    #[track_caller]
    fn spawn_boxed(&mut self, future: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.spawn(Box::pin(future) as BoxFuture<'static, T>)
    }
}

#[cfg(test)]
mod tests {
    use super::join_all;
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn joined_futures_overlap_and_keep_their_order() {
        let began = Instant::now();
        let wait = async |seconds: u64| {
            sleep(Duration::from_secs(seconds)).await;
            seconds
        };
        assert_eq!(join_all([3, 1, 2].map(wait)).await, [3, 1, 2]);
        assert_eq!(began.elapsed().as_secs(), 3);
    }
}
