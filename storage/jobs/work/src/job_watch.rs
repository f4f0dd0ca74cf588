//! One watch for any number of jobs. A node limits the watches of each caller, so a service that waits for thousands of jobs cannot
//! open one for each. Subscribers learn only that their job may have changed, and read it themselves.

use crate::key_layout::{self, SPACE, TaskKeyKind};
use client::{Client, Code, Error, WatchChanges, WatchTarget};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The delay before the watch is opened again after a failure, or while the space does not exist.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Notifies subscribers when a task of their job is submitted, claimed, released or finished; progress reports do not count. Clones
/// share the subscribers.
#[derive(Clone, Debug, Default)]
pub struct JobChangeNotifier(Arc<Mutex<HashMap<String, watch::Sender<()>>>>);

/// A subscription to one job. It holds at most one pending notification.
#[derive(Debug)]
pub struct JobSubscription {
    watch: JobChangeNotifier,
    job: String,
    changes: watch::Receiver<()>,
}

impl JobChangeNotifier {
    /// Subscribes to a job. Read the job after this call: every later change causes a notification.
    pub fn subscribe(&self, job: &str) -> JobSubscription {
        let changes = self.0.lock().entry(job.to_owned()).or_default().subscribe();
        JobSubscription { watch: self.clone(), job: job.to_owned(), changes }
    }

    /// Watches the jobs whose names begin with `prefix`, until a permanent error occurs.
    pub async fn watch_jobs(&self, client: &Client, prefix: &str) -> Error {
        let space = client.space(SPACE);
        loop {
            let Err(error) = self.watch_until_error(&space, prefix).await;
            match error {
                Error::Rejected { code: Code::UnknownSpace, .. } => {
                    space.pause_for_missing_space(RETRY_DELAY).await;
                    continue;
                }
                error if error.retryable() => tracing::debug!(prefix, %error, "cannot watch jobs; retrying"),
                error => return error,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn watch_until_error(&self, space: &Client, prefix: &str) -> Result<Infallible, Error> {
        let mut watch = space.watch(WatchTarget::prefix(key_layout::jobs_states_prefix(prefix))).await?;
        // Any job may have changed while no watch was open.
        self.notify(&WatchChanges { changes: Vec::new(), compacted: true });
        loop {
            self.notify(&watch.next().await?);
        }
    }

    fn notify(&self, WatchChanges { changes, compacted }: &WatchChanges) {
        let jobs = self.0.lock();
        if *compacted {
            jobs.values().for_each(|subscribers| subscribers.send_replace(()));
        }
        for (job, part) in changes.iter().filter_map(|change| key_layout::parse_state_key(&change.key)) {
            if let Some(subscribers) = jobs.get(job).filter(|_| part != TaskKeyKind::Progress) {
                subscribers.send_replace(());
            }
        }
    }
}

impl JobSubscription {
    /// Waits until the job may have changed since the subscription began, or since this last returned.
    pub async fn changed(&mut self) {
        self.changes.changed().await.expect("a job's sender stays while it has a subscriber");
    }
}

impl Drop for JobSubscription {
    fn drop(&mut self) {
        let mut jobs = self.watch.0.lock();
        // Releases the receiver under the lock, so that exactly one subscriber finds that it was the last.
        self.changes = watch::channel(()).1;
        if jobs.get(&self.job).is_some_and(watch::Sender::is_closed) {
            jobs.remove(&self.job);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_layout::TaskId;
    use client::{Change, ChangeKind, Revision, ShardId};
    use futures_util::FutureExt;

    fn change_of(job: &str, part: TaskKeyKind) -> WatchChanges {
        let key = TaskId::new(job, "run").state_key(part).into();
        let (kind, shard, revision) = (ChangeKind::Put, ShardId(1), Revision(1));
        let change = Change { kind, key, shard, revision, version: None, value: None };
        WatchChanges { changes: vec![change], compacted: false }
    }

    /// A change wakes only its job's subscribers, a gap in the watch wakes all, and ended subscriptions leave nothing behind.
    #[test]
    fn changes_reach_their_subscribers() {
        let watch = JobChangeNotifier::default();
        let mut subscriptions = ["s/a", "s/a", "s/b"].map(|job| watch.subscribe(job));
        let mut woken_by = |changes: WatchChanges| {
            watch.notify(&changes);
            subscriptions.each_mut().map(|subscription| subscription.changed().now_or_never().is_some())
        };
        assert_eq!(woken_by(change_of("s/a", TaskKeyKind::Record)), [true, true, false]);
        assert_eq!(woken_by(change_of("s/b", TaskKeyKind::Running)), [false, false, true]);
        assert_eq!(woken_by(change_of("s/a", TaskKeyKind::Progress)), [false; 3]);
        assert_eq!(woken_by(WatchChanges { changes: Vec::new(), compacted: true }), [true; 3]);
        drop(subscriptions);
        assert!(watch.0.lock().is_empty());
    }
}
