//! Timerless batching for tasks that execute queued work together.

use tokio::task::yield_now;

/// The most yields per batch: in a busy cluster the queue may grow after every one.
pub const YIELDS_MAX: usize = 8;

/// Yields once, and again as long as the queue length `waiting` has grown after each yield.
///
/// The scheduler runs a freshly woken task before others that are ready to enqueue work. Also, callers that were answered
/// together return one by one: without yielding, the first would go in a batch of its own, and all others behind it.
pub async fn yield_while_queue_grows(waiting: impl Fn() -> usize) {
    let mut before = waiting();
    for _ in 0..YIELDS_MAX {
        yield_now().await;
        let now = waiting();
        if now <= before {
            return;
        }
        before = now;
    }
}
