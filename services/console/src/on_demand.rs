//! Runs a poller only while it has subscribers, and shares it among them, because polling loads other nodes.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long a page waits for the first poll. An incomplete page is better than none.
const FIRST_POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Polls and publishes each new result. Its future may be dropped at any await and restarted later.
pub(crate) trait Poller: Send + 'static {
    /// The published result.
    type Seen: Send + Sync + 'static;

    /// Runs until it is dropped or the node stops.
    fn run_polling(&mut self, latest: &PollResultSender<Self::Seen>) -> impl Future<Output = ()> + Send;
}

/// The latest result; `None` if there is none or it is stale.
pub(crate) type PollResultSender<T> = watch::Sender<Option<Arc<T>>>;

/// See the [module](self).
pub(crate) struct OnDemandPoller<G: Poller> {
    latest: PollResultSender<G::Seen>,
    gatherer: tokio::sync::Mutex<G>,
    /// `None` without subscribers. Starting and stopping hold this lock, so no subscriber is left without a task.
    task: Mutex<Option<JoinHandle<()>>>,
}

impl<G: Poller> OnDemandPoller<G> {
    pub(crate) fn new(gatherer: G) -> Arc<Self> {
        let latest = watch::Sender::new(None);
        Arc::new(Self { latest, gatherer: tokio::sync::Mutex::new(gatherer), task: Mutex::default() })
    }

    /// Subscribes for the receiver's lifetime. The receiver already holds a result, unless the first poll is slow.
    pub(crate) async fn subscribe(self: &Arc<Self>) -> watch::Receiver<Option<Arc<G::Seen>>> {
        let mut seen = self.latest.subscribe();
        {
            let mut task = self.task.lock();
            if task.as_ref().is_none_or(JoinHandle::is_finished) {
                *task = Some(common::task::spawn(self.clone().poll_while_subscribed()));
            }
        }
        if timeout(FIRST_POLL_TIMEOUT, seen.wait_for(Option::is_some)).await.is_err() {
            tracing::debug!("first poll timed out; rendering the page without data");
        }
        seen
    }

    async fn poll_while_subscribed(self: Arc<Self>) {
        let mut gatherer = self.gatherer.lock().await;
        let gathering = gatherer.run_polling(&self.latest);
        tokio::pin!(gathering);
        loop {
            tokio::select! {
                () = &mut gathering => return,
                () = self.latest.closed() => {
                    let mut task = self.task.lock();
                    if self.latest.receiver_count() == 0 {
                        self.latest.send_replace(None);
                        *task = None;
                        return;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    /// Counts its starts.
    struct Counter(u32);

    impl Poller for Counter {
        type Seen = u32;

        async fn run_polling(&mut self, latest: &PollResultSender<u32>) {
            self.0 += 1;
            latest.send_replace(Some(Arc::new(self.0)));
            pending().await
        }
    }

    /// Two subscribers share one poller. It stops when both are gone, and the next subscriber does not see its stale result.
    #[tokio::test(start_paused = true)]
    async fn gathered_once_for_all() {
        let watched = OnDemandPoller::new(Counter(0));
        let seen = |receiver: &watch::Receiver<Option<Arc<u32>>>| receiver.borrow().as_deref().copied();
        let (first, second) = (watched.subscribe().await, watched.subscribe().await);
        assert_eq!((seen(&first), seen(&second)), (Some(1), Some(1)));
        drop((first, second));
        while watched.task.lock().is_some() {
            tokio::task::yield_now().await;
        }
        assert!(watched.latest.borrow().is_none());
        assert_eq!(seen(&watched.subscribe().await), Some(2));
    }
}
