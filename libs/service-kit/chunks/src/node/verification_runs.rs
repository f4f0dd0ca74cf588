//! The progress of this node's latest [verifications](crate::verification).

use crate::blob::SLOTS;
use crate::status::ChunkVerification;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How many runs a node remembers.
const RUNS_MAX: usize = 16;

/// How long a request waits for the last slot of its run.
const PROGRESS_WAIT: Duration = Duration::from_millis(500);

/// The oldest first.
#[derive(Default)]
pub(crate) struct VerificationRuns(watch::Sender<VecDeque<VerificationRun>>);

pub(super) struct VerificationRun {
    id: u64,
    progress: ChunkVerification,
    /// The censuses that may have begun before its last slot was read.
    pub(super) earlier_censuses: Option<u64>,
    /// In a row, while it waits for a census.
    pub(super) failed_checks: u32,
}

impl VerificationRuns {
    pub(crate) async fn wait_for_work(&self) {
        // `self` owns the sender, so this cannot fail.
        drop(self.0.subscribe().wait_for(|runs| runs.iter().any(|run| run.progress.slots_left > 0)).await);
    }

    /// The ids of the runs that have slots left, if there are any.
    pub(crate) fn unfinished(&self) -> Option<Vec<u64>> {
        let ids = Vec::from_iter(
            self.0.borrow().iter().filter(|run| run.progress.slots_left > 0).map(|run| run.id),
        );
        (!ids.is_empty()).then_some(ids)
    }

    /// Whether a run needs the next census, when so many have `begun`.
    pub(crate) fn awaits_next_census(&self, begun: u64) -> bool {
        self.0.borrow().iter().any(|run| run.earlier_censuses == Some(begun))
    }

    /// Adds what one slot has shown to the runs that were [unfinished](Self::unfinished) before it was read.
    pub(crate) fn add_slot(&self, ids: &[u64], found: &ChunkVerification) {
        self.0.send_modify(|runs| {
            for VerificationRun { progress, .. } in runs.iter_mut().filter(|run| ids.contains(&run.id)) {
                progress.slots_left -= 1;
                progress.chunks += found.chunks;
                progress.bytes += found.bytes;
                progress.repaired_chunks += found.repaired_chunks;
                progress.damaged_chunks += found.damaged_chunks;
                progress.damage = progress.damage.take().or_else(|| found.damage.clone());
                progress.error = progress.error.take().or_else(|| found.error.clone());
            }
        });
    }

    /// Runs `change` on run `id`, which begins if it is unknown.
    pub(super) fn update(&self, id: u64, change: impl FnOnce(&mut VerificationRun)) {
        self.0.send_modify(|runs| {
            if runs.iter().all(|run| run.id != id) {
                if runs.len() == RUNS_MAX {
                    runs.pop_front();
                }
                let progress = ChunkVerification { slots_left: SLOTS as u64, ..ChunkVerification::default() };
                runs.push_back(VerificationRun { id, progress, earlier_censuses: None, failed_checks: 0 });
            }
            change(runs.iter_mut().find(|run| run.id == id).expect("it was just added"));
        });
    }

    /// The progress of run `id`, after a short wait for its end. One that has ended with an error is reported once, and then forgotten.
    pub(super) async fn poll(&self, id: u64) -> ChunkVerification {
        self.update(id, |_| {});
        let has_ended = |runs: &VecDeque<VerificationRun>| {
            runs.iter().all(|run| run.id != id || run.progress.slots_left == 0)
        };
        drop(timeout(PROGRESS_WAIT, self.0.subscribe().wait_for(has_ended)).await);
        let mut progress = ChunkVerification::default();
        self.update(id, |run| progress.clone_from(&run.progress));
        if progress.slots_left == 0 && progress.error.is_some() {
            self.0.send_modify(|runs| runs.retain(|run| run.id != id));
        }
        progress
    }
}
