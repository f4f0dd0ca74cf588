//! Queues for writes that have lost a race for a key.
//!
//! Every write reads its key first and commits only if the key is unchanged. If all losers retried at once, attempts on a
//! busy key would grow with the square of its writers, and some would starve. So each node retries one write at a time, in
//! FIFO order.

use std::hash::{DefaultHasher, Hash, Hasher};
use tokio::sync::{Mutex, MutexGuard};

/// Keys share this many queues. The endpoint's `connections_max` bounds their length.
const QUEUES: usize = 64;

/// See the module.
#[derive(Debug)]
pub(crate) struct ConflictRetryLocks([Mutex<()>; QUEUES]);

impl Default for ConflictRetryLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::new(())))
    }
}

impl ConflictRetryLocks {
    /// Waits for the turn to write `key`, which lasts until the guard is dropped.
    pub(crate) async fn acquire_turn(&self, key: &str) -> MutexGuard<'_, ()> {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        self.0[hasher.finish() as usize % QUEUES].lock().await
    }
}
