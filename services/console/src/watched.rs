//! What costs other nodes something to tell is gathered only while somebody watches, and once for all who do.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long a page waits for a first look around. A page that says what is missing is better than none.
const FIRST_LOOK_MAX: Duration = Duration::from_secs(2);

/// Gathers, and tells what it has seen as often as there is news. It may be dropped at any await and run again later.
pub(crate) trait Gatherer: Send + 'static {
    /// What it sees.
    type Seen: Send + Sync + 'static;

    /// Goes on until it is dropped, or until the node stops.
    fn gather(&mut self, latest: &Latest<Self::Seen>) -> impl Future<Output = ()> + Send;
}

/// What was seen last; `None` where nothing was, or too long ago.
pub(crate) type Latest<T> = watch::Sender<Option<Arc<T>>>;

/// See the [module](self).
pub(crate) struct Watched<G: Gatherer> {
    latest: Latest<G::Seen>,
    gatherer: tokio::sync::Mutex<G>,
    /// `None` while nobody watches. Whoever begins or ends it holds the lock, so that no watcher is left alone.
    task: Mutex<Option<JoinHandle<()>>>,
}

impl<G: Gatherer> Watched<G> {
    pub(crate) fn new(gatherer: G) -> Arc<Self> {
        let latest = watch::Sender::new(None);
        Arc::new(Self { latest, gatherer: tokio::sync::Mutex::new(gatherer), task: Mutex::default() })
    }

    /// What is seen from now on, for as long as the receiver lives. There is something already, unless looking takes long.
    pub(crate) async fn watch(self: &Arc<Self>) -> watch::Receiver<Option<Arc<G::Seen>>> {
        let mut seen = self.latest.subscribe();
        {
            let mut task = self.task.lock();
            if task.as_ref().is_none_or(JoinHandle::is_finished) {
                *task = Some(tokio::spawn(self.clone().run()));
            }
        }
        if timeout(FIRST_LOOK_MAX, seen.wait_for(Option::is_some)).await.is_err() {
            tracing::debug!("a page is shown before anything was seen");
        }
        seen
    }

    async fn run(self: Arc<Self>) {
        let mut gatherer = self.gatherer.lock().await;
        let gathering = gatherer.gather(&self.latest);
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

    /// Counts how often it was begun.
    struct Counter(u32);

    impl Gatherer for Counter {
        type Seen = u32;

        async fn gather(&mut self, latest: &Latest<u32>) {
            self.0 += 1;
            latest.send_replace(Some(Arc::new(self.0)));
            pending().await
        }
    }

    /// Two who watch share one gatherer. It rests when both are gone, and what it saw is not shown to the next.
    #[tokio::test(start_paused = true)]
    async fn gathered_once_for_all() {
        let watched = Watched::new(Counter(0));
        let seen = |receiver: &watch::Receiver<Option<Arc<u32>>>| receiver.borrow().as_deref().copied();
        let (first, second) = (watched.watch().await, watched.watch().await);
        assert_eq!((seen(&first), seen(&second)), (Some(1), Some(1)));
        drop((first, second));
        while watched.task.lock().is_some() {
            tokio::task::yield_now().await;
        }
        assert!(watched.latest.borrow().is_none());
        assert_eq!(seen(&watched.watch().await), Some(2));
    }
}
