//! A new cluster's probation: its founders go on listening for the cluster whose members they may be.
//!
//! A founder on an empty disk that its cluster has not reached in time founds a second one. If the call comes during the probation,
//! the founder records a [`FoundingVerdict`] in the controller, and no node serves keys from then on. The verdict outlasts the
//! calls, which end when the operator turns to the caller's disk. Must never let an old node stop a cluster that was restored, or
//! has passed its probation.
//!
//! ```text
//! flag "probation"   "runs" from before the founding until the cluster has passed
//! ```

use super::disk_cell::DurableFlag;
use super::formation::is_founder;
use proto::{Epoch, FormatLevel};
use raftstore::{Disk, FatalNodeError, Host, PeerCaller};
use shardctrler::{ClusterChange, ControllerHandle, FoundingVerdict};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub(super) const RUNS: DurableFlag = DurableFlag { cell: "probation", word: b"runs" };

/// How long a founder must run without such a call. A restart begins anew, so no clock is needed.
const PROBATION_TIME: Duration = Duration::from_secs(3_600);

/// The timeout of a command to the controller, and the delay before it is repeated.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Returns whether `disk` is on probation, which begins if it `may_found` a cluster.
///
/// # Errors
/// [`FatalNodeError::Storage`] if the disk fails or its cell is damaged.
pub(crate) async fn begin_or_resume(disk: &Arc<dyn Disk>, may_found: bool) -> Result<bool, FatalNodeError> {
    if may_found {
        RUNS.store_flag(disk, true).await?;
    }
    RUNS.is_set(disk).await
}

/// The task that ends a disk's probation, or contests its cluster.
pub(crate) struct FounderProbation {
    pub(crate) host: Arc<Host>,
    pub(crate) controller: Arc<ControllerHandle>,
    pub(crate) disk: Arc<dyn Disk>,
    /// Whether the operator has said that this cluster replaces any other.
    pub(crate) is_confirmed: bool,
}

impl FounderProbation {
    pub(crate) async fn run(self) {
        let mut maps = self.controller.map();
        let map = maps.wait_for(Option::is_some).await.ok().and_then(|map| map.clone());
        let level = *self.controller.level().borrow();
        // A disk that has joined an existing cluster says nothing of that one's age.
        if level >= FormatLevel::FOUNDING_VERDICTS && map.is_some_and(|map| is_founder(&map, &self.host)) {
            if self.is_confirmed {
                while !self.record(None, FoundingVerdict::Confirmed).await {
                    sleep(RETRY_DELAY).await;
                }
            } else if timeout(PROBATION_TIME, self.contest_when_called()).await.is_err() {
                tracing::debug!(node = %self.host.node(), "no other cluster has called during the probation");
            }
            if let Some(conflict) = self.controller.disk_conflict() {
                // The flag stays, so that a later start can confirm the cluster.
                return tracing::error!(node = %self.host.node(), "{conflict}; {}", conflict.advice());
            }
        }
        if let Err(fatal) = RUNS.store_flag(&self.disk, false).await {
            tracing::warn!(%fatal, "cannot store that the cluster has passed its probation; the next start repeats it");
        }
    }

    async fn contest_when_called(&self) {
        let mut callers = self.host.callers();
        loop {
            let recent = callers.borrow_and_update().clone();
            let Some((epoch, caller)) = self.find_contestant(recent) else {
                callers.changed().await.expect("the host keeps the sender");
                continue;
            };
            if self
                .record(Some(epoch), FoundingVerdict::Contested { by: caller.node, address: caller.address })
                .await
            {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// A caller from another cluster, and the epoch of the map that does not list it. One that is listed is this cluster's own
    /// node on a wrong disk: the second cluster must not contest the first.
    fn find_contestant(&self, callers: Vec<PeerCaller>) -> Option<(Epoch, PeerCaller)> {
        let map = self.controller.map().borrow().clone()?;
        let caller = callers.into_iter().find(|caller| {
            caller.cluster.zip(map.cluster_id()).is_some_and(|(other, own)| other != own)
                && !map.nodes.iter().any(|view| view.node == caller.node && view.spec.peer == caller.address)
        })?;
        Some((map.shard_map.epoch, caller))
    }

    /// Returns whether this node's map shows the outcome.
    async fn record(&self, expect: Option<Epoch>, verdict: FoundingVerdict) -> bool {
        let change = ClusterChange::JudgeFounding(verdict);
        let Ok(reply) = self.controller.execute_cluster_change(expect, change, REQUEST_TIMEOUT).await else {
            return false;
        };
        self.controller.learns_of(reply.epoch(), REQUEST_TIMEOUT).await
    }
}
