//! Runs compaction on a thread of its own, so that a long merge delays no restore point.

use super::compaction::PointCompaction;
use super::compaction_plan::CHAIN_TARGET;
use super::folder::PointFolder;
use crate::backup::node_disk::NodeDisk;
use crate::backup::pacing::give_way_to_clients;
use crate::error::{Error, Result};
use crate::observer::Observer;
use crate::store::path::BackupPath;
use client::Client;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

/// What the recorder knew after its last attempt.
#[derive(Default)]
struct CompactionRequest {
    may_prune: bool,
    /// Shows whether the cluster is busy.
    client: Option<Client>,
}

/// The handle of the thread. Dropping it cancels the current pass, and waits until that has removed its draft.
pub(crate) struct BackgroundCompactor {
    /// `None` once no more passes are wanted.
    requests: Option<watch::Sender<CompactionRequest>>,
    /// The thread stops when this is dropped.
    cancellation: Option<oneshot::Sender<()>>,
    /// The path that the current pass uses. The channel closes when the thread ends.
    destination: watch::Receiver<BackupPath>,
    thread: Option<JoinHandle<()>>,
}

impl BackgroundCompactor {
    /// Starts the thread, which waits for [`wake`](Self::wake).
    pub(crate) fn start(folder: &PointFolder, node_disk: NodeDisk) -> Result<Self> {
        let (mut compaction, observer) = (folder.new_compaction(), folder.observer.clone());
        compaction.node_disk = node_disk;
        // After so many points, the recorder would have to shorten its chain itself.
        let paced_time = folder.interval.saturating_mul(CHAIN_TARGET as u32);
        let (requests, requested) = watch::channel(CompactionRequest::default());
        let (cancellation, cancelled) = oneshot::channel::<()>();
        let (in_use, destination) = watch::channel(BackupPath::default());
        let runtime = Handle::current();
        let thread = std::thread::Builder::new().name("point-compactor".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = cancelled => {}
                    () = run_passes(compaction, requested, paced_time, in_use, &*observer) => {}
                }
            });
        });
        let thread = thread
            .map_err(|error| Error::Failed(format!("cannot start the thread for compaction: {error}")))?;
        Ok(Self {
            requests: Some(requests),
            cancellation: Some(cancellation),
            destination,
            thread: Some(thread),
        })
    }

    /// Asks for a pass. Unless it `may_prune`, neither that pass nor the current one removes a point.
    pub(crate) fn wake(&self, may_prune: bool, client: Option<Client>) {
        if let Some(requests) = &self.requests {
            requests.send_replace(CompactionRequest { may_prune, client });
        }
    }

    /// Waits for the passes that have been asked for.
    pub(crate) async fn finish(mut self) {
        self.requests = None;
        while self.destination.changed().await.is_ok() {}
    }
}

impl Drop for BackgroundCompactor {
    fn drop(&mut self) {
        self.cancellation = None;
        self.destination.borrow().abort_requests("the recorder is stopping".into());
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the compaction of restore points has panicked");
        }
    }
}

async fn run_passes(
    mut compaction: PointCompaction,
    mut requests: watch::Receiver<CompactionRequest>,
    paced_time: Duration,
    in_use: watch::Sender<BackupPath>,
    observer: &dyn Observer,
) {
    while requests.changed().await.is_ok() {
        // A bucket's client gives up for good after an outage.
        let folder = &mut compaction.catalog.folder;
        *folder = folder.reconnected();
        in_use.send_replace(folder.clone());
        // A cancellation that has aborted only the previous client takes effect here.
        tokio::task::yield_now().await;
        let client = requests.borrow().client.clone();
        let may_prune = || requests.borrow().may_prune;
        let pass = Box::pin(compaction.run_pass(&may_prune));
        if let Err(error) = give_way_to_clients(client.as_ref(), paced_time, pass).await {
            // The error of a cancelled pass is not reported.
            tokio::task::yield_now().await;
            observer.warn(&format!("cannot compact the restore points, and will try again: {error}"));
        }
    }
}
