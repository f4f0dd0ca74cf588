//! Counts the changes of a watch channel, and wakes its waiters in FIFO order.
//!
//! openraft polls about 150 waiters for one write, and most find no change. Polling a queued waiter therefore takes no lock.
//! Two rules ensure that no wake-up is lost:
//!
//! - A waiter checks the state and joins the queue under one lock, which a sender takes after changing the state.
//! - A sender removes only waiters whose state is outdated. So a waiter that finds no change is still queued.

use crate::locks::lock_mutex;
use openraft::async_runtime::watch::RecvError;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

const CLOSED: u64 = 1;
const CHANGE: u64 = 2;

/// See the [module](self).
#[derive(Default)]
pub(super) struct ChangeSignal {
    /// Twice the number of changes, plus one once closed.
    state: AtomicU64,
    queue: Mutex<WaitQueue>,
}

#[derive(Default)]
struct WaitQueue {
    /// Ordered by ticket, and thus by the version seen.
    waiters: VecDeque<Waiter>,
    next_ticket: u64,
}

struct Waiter {
    ticket: u64,
    seen: u64,
    waker: Waker,
}

impl ChangeSignal {
    /// Identifies the latest change; 0 before the first.
    pub(super) fn version(&self) -> u64 {
        self.state.load(Ordering::Acquire) & !CLOSED
    }

    /// Counts a change. [`wake_waiters`](Self::wake_waiters) must follow.
    pub(super) fn record_change(&self) {
        self.state.fetch_add(CHANGE, Ordering::AcqRel);
    }

    pub(super) fn close(&self) {
        self.state.fetch_or(CLOSED, Ordering::AcqRel);
        self.wake_waiters();
    }

    pub(super) fn wake_waiters(&self) {
        // A waker may run any code, so it is called without the lock.
        while let Some(waiter) = self.pop_outdated() {
            waiter.waker.wake();
        }
    }

    /// Waits for a version other than `seen`, and stores it there. Fails if the signal closes without one.
    pub(super) fn changed<'a>(&'a self, seen: &'a mut u64) -> ChangeFuture<'a> {
        ChangeFuture { signal: self, seen, queued: None }
    }

    fn is_current(&self, seen: u64) -> bool {
        self.state.load(Ordering::Acquire) == seen
    }

    fn pop_outdated(&self) -> Option<Waiter> {
        let waiters = &mut lock_mutex(&self.queue).waiters;
        if self.is_current(waiters.front()?.seen) { None } else { waiters.pop_front() }
    }

    /// Returns the waiter's ticket, or `None` if it need not wait.
    fn enqueue(&self, seen: u64, waker: &Waker) -> Option<u64> {
        let mut queue = lock_mutex(&self.queue);
        if !self.is_current(seen) {
            return None;
        }
        let ticket = queue.next_ticket;
        queue.next_ticket += 1;
        queue.waiters.push_back(Waiter { ticket, seen, waker: waker.clone() });
        Some(ticket)
    }

    fn remove(&self, ticket: u64) -> Option<Waiter> {
        let waiters = &mut lock_mutex(&self.queue).waiters;
        if waiters.back()?.ticket == ticket {
            return waiters.pop_back();
        }
        let position = waiters.binary_search_by_key(&ticket, |waiter| waiter.ticket).ok()?;
        waiters.remove(position)
    }
}

/// See [`ChangeSignal::changed`]. Dropping it loses no change.
pub(super) struct ChangeFuture<'a> {
    signal: &'a ChangeSignal,
    seen: &'a mut u64,
    /// The ticket and the waker with which it joined the queue.
    queued: Option<(u64, Waker)>,
}

impl ChangeFuture<'_> {
    /// Kept apart from `poll`, so that its common case is a few inlined instructions.
    #[inline(never)]
    fn enqueue_or_finish(&mut self, waker: &Waker) -> Poll<Result<(), RecvError>> {
        if self.signal.is_current(*self.seen) {
            self.leave_queue();
            if let Some(ticket) = self.signal.enqueue(*self.seen, waker) {
                self.queued = Some((ticket, waker.clone()));
                return Poll::Pending;
            }
        }
        // The sender removes an outdated waiter.
        self.queued = None;
        let before = std::mem::replace(self.seen, self.signal.version());
        Poll::Ready(if *self.seen == before { Err(RecvError(())) } else { Ok(()) })
    }

    fn leave_queue(&mut self) {
        if let Some((ticket, _)) = self.queued.take() {
            self.signal.remove(ticket);
        }
    }
}

impl Future for ChangeFuture<'_> {
    type Output = Result<(), RecvError>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let is_queued = self.queued.as_ref().is_some_and(|(_, waker)| waker.will_wake(context.waker()));
        if is_queued && self.signal.is_current(*self.seen) {
            return Poll::Pending;
        }
        self.enqueue_or_finish(context.waker())
    }
}

impl Drop for ChangeFuture<'_> {
    fn drop(&mut self) {
        self.leave_queue();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::Arc;
    use std::task::Wake;

    #[derive(Default)]
    struct WakeCounter(AtomicU64);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Polls `future` as a new task would.
    fn start_waiting(future: &mut ChangeFuture<'_>) -> Arc<WakeCounter> {
        let counter = Arc::new(WakeCounter::default());
        assert!(future.poll_unpin(&mut Context::from_waker(&Waker::from(counter.clone()))).is_pending());
        counter
    }

    /// A waiter that has seen a change before its sender wakes the queue stays queued for the next one.
    #[test]
    fn a_late_sender_leaves_current_waiters_queued() {
        let signal = ChangeSignal::default();
        signal.record_change();
        let mut seen = signal.version();
        let mut future = signal.changed(&mut seen);
        let wakes = start_waiting(&mut future);
        signal.wake_waiters();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
        signal.record_change();
        signal.wake_waiters();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    }

    /// Neither a dropped waiter nor a waiter's former task stays in the queue.
    #[test]
    fn only_the_latest_wakers_of_live_waiters_are_woken() {
        let signal = ChangeSignal::default();
        let mut seen = [0; 3];
        let mut futures = seen.each_mut().map(|seen| signal.changed(seen));
        let former = futures.each_mut().map(start_waiting);
        let [mut moved, dropped, _kept] = futures;
        drop(dropped);
        let latest = start_waiting(&mut moved);
        signal.close();
        assert_eq!(former.map(|wakes| wakes.0.load(Ordering::Relaxed)), [0, 0, 1]);
        assert_eq!(latest.0.load(Ordering::Relaxed), 1);
    }
}
