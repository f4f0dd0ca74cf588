//! Spares a busy task the polls of a future that rarely wakes.
//!
//! `select!` polls every branch whenever one of them wakes the task, so a connection would poll its timers for each frame.

use futures_util::future::BoxFuture;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Polls a future once in each task, and then only after that future has used its waker.
pub(crate) struct PollOnWake<'a, T> {
    future: BoxFuture<'a, T>,
    /// The waker of the future's last poll.
    flag: Option<Arc<WakeFlag>>,
}

struct WakeFlag {
    /// Set before the task is woken, and cleared before the future is polled.
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.is_woken.fetch_or(true, Ordering::AcqRel);
        self.task.wake_by_ref();
    }
}

impl<'a, T> PollOnWake<'a, T> {
    pub(crate) fn new(future: impl Future<Output = T> + Send + 'a) -> Self {
        Self { future: Box::pin(future), flag: None }
    }
}

impl<T> Future for PollOnWake<'_, T> {
    type Output = T;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let flag = match self.flag.as_ref().filter(|flag| flag.task.will_wake(context.waker())) {
            Some(flag) if flag.is_woken.swap(false, Ordering::AcqRel) => flag.clone(),
            Some(_) => return Poll::Pending,
            None => Arc::new(WakeFlag { is_woken: AtomicBool::new(false), task: context.waker().clone() }),
        };
        self.flag = Some(flag.clone());
        self.future.as_mut().poll(&mut Context::from_waker(&Waker::from(flag)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::future::poll_fn;
    use std::time::Duration;

    /// A wake-up during a poll causes one more poll, and the task's other wake-ups cause none.
    #[tokio::test]
    async fn only_its_own_wake_ups_poll_the_future() {
        let task = common::task::spawn(async {
            let mut polls = 0;
            let mut future = PollOnWake::new(poll_fn(|context| {
                polls += 1;
                if polls == 1 {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            for _ in 0..5 {
                assert!(poll_fn(|context| Poll::Ready(future.poll_unpin(context))).await.is_pending());
            }
            drop(future);
            polls
        });
        assert_eq!(task.await.unwrap(), 2);
    }

    /// A future that moves to another task wakes that task.
    #[tokio::test(start_paused = true)]
    async fn the_latest_task_is_woken() {
        let mut future = PollOnWake::new(tokio::time::sleep(Duration::from_secs(1)));
        assert!((&mut future).now_or_never().is_none());
        tokio::time::timeout(Duration::from_secs(2), common::task::spawn(future)).await.unwrap().unwrap();
    }
}
