//! Hands leadership over when a leader cannot append to its log.
//!
//! Flow control holds writes back while a snapshot is made. If the disk stalls then, the snapshot never ends, yet heartbeats go
//! on, so no election would replace the leader.

use kvserver_machine::KvMachine;
use raftstore::{Group, GroupStatus, ProcessPauseStopwatch, RaftRole};
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How often a waiting write checks the log. Two checks without progress are a stall.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for a leadership transfer; the transfer continues after that.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(200);

/// The minimum interval between one replica's transfers: if all disks are slow, another leader is no better.
const HANDOVER_INTERVAL_MIN: Duration = Duration::from_secs(30);

/// See the [module](self).
#[derive(Default)]
pub(super) struct StalledLeaderHandover {
    last_handover: Mutex<Option<Instant>>,
}

impl StalledLeaderHandover {
    /// Waits for `proposals` until `deadline`; returns whether they completed.
    pub(super) async fn wait_for_proposals(
        &self,
        group: &Group<KvMachine>,
        proposals: impl Future<Output = ()>,
        deadline: Instant,
    ) -> bool {
        let (mut proposals, mut idle_at) = (pin!(proposals), None);
        loop {
            let pauses = ProcessPauseStopwatch::start();
            let check_at = deadline.min(Instant::now() + CHECK_INTERVAL);
            if timeout_at(check_at, &mut proposals).await.is_ok() {
                return true;
            }
            if check_at == deadline {
                return false;
            }
            let before = std::mem::replace(&mut idle_at, idle_leader_last_index(&group.status()));
            // A process that was suspended had no chance to append.
            let was_running = pauses.total_paused_time().is_zero();
            if was_running && before.is_some() && before == idle_at && self.try_start_handover() {
                common::task::spawn(hand_over_leadership(group.clone()));
            }
        }
    }

    fn try_start_handover(&self) -> bool {
        let mut last = self.last_handover.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = last.is_none_or(|at| at.elapsed() >= HANDOVER_INTERVAL_MIN);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// The last index of a fully applied leader in contact with another voter: a write that waits there has not reached the log.
fn idle_leader_last_index(status: &GroupStatus) -> Option<u64> {
    let has_successor = status.voters.iter().any(|voter| status.heard.contains(voter));
    let is_idle = status.role == RaftRole::Leader && status.applied_index == status.last_index;
    status.last_index.filter(|_| is_idle && has_successor)
}

async fn hand_over_leadership(group: Group<KvMachine>) {
    let id = group.id();
    tracing::warn!(group = %id, "no write has reached the log for a second: handing leadership over; check the disk");
    if let Err(error) = group.hand_over(None, HANDOVER_TIMEOUT).await {
        tracing::debug!(group = %id, %error, "the handover is not confirmed");
    }
}
