//! Keeps the cluster from deleting chunks while a backup runs: a file that is deleted after the snapshot must still be copied.
//!
//! A backup is complete because every chunk was read, not because the hold lasted. So a hold that cannot be written, as on a
//! full disk, does not stop the backup; a chunk that is then gone counts as lost.

use super::lost_groups::SKIP_AFTER;
use super::source::SourceCluster;
use crate::cluster::chunk_client::ChunkClient;
use crate::cluster::connector::Context;
use crate::observer::Observer;
use crate::random_id::random_u64;
use client::Client;
use common::task::SpawnBoxed;
use kvserver::service::SpacesJson;
use service_host::chunks;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long the hold outlives a command that is killed.
const TTL: Duration = Duration::from_secs(120);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(20);

/// How often a restore point's hold is renewed while the work makes no step: for 15 minutes. A dead mount blocks it forever, and the
/// chunks of deleted files would fill the nodes' disks.
const STALLED_RENEWALS_MAX: u32 = 45;

/// How long the finished command waits for the hold's end.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a hold is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CollectionHoldPurpose {
    Backup { allows_partial: bool },
    RestorePoint,
}

impl CollectionHoldPurpose {
    /// A damaged point is soon followed by a complete one, but a backup is not.
    fn renews_after(self, stalled_renewals: u32) -> bool {
        self != Self::RestorePoint || stalled_renewals < STALLED_RENEWALS_MAX
    }
}

/// One command's hold on collection.
pub(crate) struct CollectionHold {
    client: Client,
    chunks: Arc<ChunkClient>,
    holder: String,
    observer: Arc<dyn Observer>,
    /// Whether the cluster is known to store chunks. Until then nothing is written to it.
    is_needed: AtomicBool,
    /// The renewals that were due since the work's last step.
    stalled_renewals: AtomicU32,
}

impl CollectionHold {
    /// Runs `work` while collection is held, unless files are left out.
    pub(crate) async fn run_while_held<T>(
        source: &SourceCluster,
        purpose: CollectionHoldPurpose,
        context: &Context,
        work: impl Future<Output = T>,
    ) -> T {
        if source.known.without_files == Some(true) {
            return work.await;
        }
        let holder = format!("backup-{:016x}", random_u64());
        let hold = Arc::new(Self {
            client: source.client.clone(),
            chunks: source.chunks.clone(),
            holder,
            observer: context.observer.clone(),
            is_needed: AtomicBool::new(false),
            stalled_renewals: AtomicU32::new(0),
        });
        let allows_partial = purpose == CollectionHoldPurpose::Backup { allows_partial: true };
        await_first_hold(hold.renew(), allows_partial, &*hold.observer).await;
        let mut work = pin!(work);
        let steps = poll_fn(|context| {
            hold.stalled_renewals.store(0, Ordering::Relaxed);
            work.as_mut().poll(context)
        });
        let output = run_with_renewal(steps, hold.clone().renew_forever(purpose)).await;
        hold.release().await;
        output
    }

    async fn renew_forever(self: Arc<Self>, purpose: CollectionHoldPurpose) {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            if purpose.renews_after(self.stalled_renewals.fetch_add(1, Ordering::Relaxed)) {
                self.renew().await;
            }
        }
    }

    async fn renew(&self) {
        if !self.is_needed.load(Ordering::Relaxed) && !self.has_chunk_space().await {
            return;
        }
        self.is_needed.store(true, Ordering::Relaxed);
        if let Err(why) = self.chunks.hold_collection(&self.holder, TTL).await {
            self.observer.warn(&format!(
                "a file that is deleted while the backup runs may be damaged in it: cannot keep its chunks: {why}"
            ));
        }
    }

    async fn has_chunk_space(&self) -> bool {
        let body = self.client.get_from_any_node("/v1/spaces").await.unwrap_or_default();
        let listed: SpacesJson = serde_json::from_slice(&body).unwrap_or_default();
        listed.spaces.iter().any(|space| space.name == chunks::SPACE)
    }

    async fn release(&self) {
        if !self.is_needed.load(Ordering::Relaxed) {
            return;
        }
        let released =
            timeout(RELEASE_TIMEOUT, self.chunks.hold_collection(&self.holder, Duration::ZERO)).await;
        if !matches!(released, Ok(Ok(()))) {
            tracing::debug!("the hold on deleted files ends when it expires");
        }
    }
}

/// The hold's key may be in a lost group, for which every node would time out in turn. A partial backup waits no longer for it than
/// for the group itself, and leaves further attempts to the renewals.
async fn await_first_hold(hold: impl Future<Output = ()>, allows_partial: bool, observer: &dyn Observer) {
    let mut hold = pin!(hold);
    if timeout(SKIP_AFTER, hold.as_mut()).await.is_ok() {
        return;
    }
    if allows_partial {
        observer.warn(
            "a file that is deleted while the backup runs may be damaged in it: cannot keep its chunks: no answer in time"
        );
    } else {
        observer.warn(
            "the backup waits for the cluster to keep the chunks of deleted files; a group may have no quorum"
        );
        hold.await;
    }
}

/// `renewal` gets a task of its own, because a slow store blocks the thread of `work` for minutes.
async fn run_with_renewal<T>(
    work: impl Future<Output = T>,
    renewal: impl Future<Output = ()> + Send + 'static,
) -> T {
    let mut tasks = JoinSet::new();
    tasks.spawn_boxed(renewal);
    let output = work.await;
    tasks.shutdown().await;
    output
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observer::Silent;

    /// The hold is renewed while the backup blocks its thread.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn blocking_work_does_not_delay_renewal() {
        let (sender, renewed) = std::sync::mpsc::channel();
        let renewal = async move {
            sleep(Duration::from_millis(1)).await;
            sender.send(()).unwrap();
        };
        run_with_renewal(async { renewed.recv_timeout(TTL) }, renewal).await.unwrap();
    }

    /// Only a partial backup starts without a hold that takes too long.
    #[tokio::test(start_paused = true)]
    async fn a_lost_group_does_not_hold_up_a_partial_backup() {
        for allows_partial in [false, true] {
            let waiting = await_first_hold(std::future::pending(), allows_partial, &Silent);
            assert_eq!(timeout(SKIP_AFTER * 2, waiting).await.is_ok(), allows_partial);
        }
    }

    /// A backup keeps its hold however long its destination stalls.
    #[test]
    fn only_a_stalled_point_gives_up_its_hold() {
        use CollectionHoldPurpose::{Backup, RestorePoint};
        assert!(Backup { allows_partial: false }.renews_after(u32::MAX));
        assert!(RestorePoint.renews_after(0) && !RestorePoint.renews_after(STALLED_RENEWALS_MAX));
    }
}
