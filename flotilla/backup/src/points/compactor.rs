//! Runs compaction on a thread of its own, so that a long merge delays no restore point.

use super::compaction::PointCompaction;
use super::folder::PointFolder;
use crate::error::Error;
use crate::observer::Observer;
use crate::store::path::BackupPath;
use std::thread::JoinHandle;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

/// The handle of the thread. Dropping it cancels the current pass, and waits until that has removed its draft.
pub(crate) struct BackgroundCompactor {
    /// Whether the next pass may prune; `None` once no more passes are wanted.
    requests: Option<watch::Sender<bool>>,
    /// The thread stops when this is dropped.
    cancellation: Option<oneshot::Sender<()>>,
    /// The path that the current pass uses. The channel closes when the thread ends.
    destination: watch::Receiver<BackupPath>,
    thread: Option<JoinHandle<()>>,
}

impl BackgroundCompactor {
    /// Starts the thread, which waits for [`wake`](Self::wake).
    pub(crate) fn start(folder: &PointFolder) -> Result<Self, Error> {
        let (compaction, observer) = (folder.new_compaction(), folder.observer.clone());
        let (requests, requested) = watch::channel(false);
        let (cancellation, cancelled) = oneshot::channel::<()>();
        let (in_use, destination) = watch::channel(BackupPath::default());
        let runtime = Handle::current();
        let thread = std::thread::Builder::new().name("point-compactor".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = cancelled => {}
                    () = run_passes(compaction, requested, in_use, &*observer) => {}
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
    pub(crate) fn wake(&self, may_prune: bool) {
        if let Some(requests) = &self.requests {
            requests.send_replace(may_prune);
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
    mut requests: watch::Receiver<bool>,
    in_use: watch::Sender<BackupPath>,
    observer: &dyn Observer,
) {
    while requests.changed().await.is_ok() {
        // A bucket's client gives up for good after an outage.
        let folder = &mut compaction.catalog_mut().folder;
        *folder = folder.reconnected();
        in_use.send_replace(folder.clone());
        // A cancellation that has aborted only the previous client takes effect here.
        tokio::task::yield_now().await;
        if let Err(error) = compaction.run_pass(&|| *requests.borrow()).await {
            // The error of a cancelled pass is not reported.
            tokio::task::yield_now().await;
            observer.warn(&format!("cannot compact the restore points; the next point tries again: {error}"));
        }
    }
}
