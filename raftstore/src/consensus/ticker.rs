//! Decides when a replica's Raft clock ticks, so that idle groups cost little.
//!
//! openraft checks a replica's timers about five times per heartbeat, even if none is due. A leader has one timer, its next
//! heartbeat, and a follower one, its election; and a follower cannot campaign until the minimum election timeout has passed
//! since it last heard from its leader. So openraft's own ticks are disabled while nothing can be due: this module triggers
//! a leader's heartbeats, and enables a follower's ticks once an election may be due.
//!
//! The heartbeats of all groups in a process are aligned on the [`timer_grid`], so that those to one peer are sent together. Must
//! never leave ticks disabled on a replica that it stops watching: nothing else would start its election.

use crate::config::RaftConfig;
use crate::consensus::state_machine::Raft;
use crate::runtime::{RaftRuntime, timer_grid};
use crate::transport::LeaderLeaseExpiredFlag;
use openraft::ServerState;
use openraft::async_runtime::{AsyncRuntime, Instant, WatchReceiver};
use std::time::Duration;

/// The task that controls one replica's ticks. It ends when the replica stops.
pub(crate) struct ReplicaTickerTask {
    raft: Raft,
    heartbeat_interval: Duration,
    election_timeout_min: Duration,
    election_timeout_max: Duration,
    lease: LeaderLeaseExpiredFlag,
}

impl Drop for ReplicaTickerTask {
    // Re-enable ticks however the task ends, even by a panic.
    fn drop(&mut self) {
        self.raft.runtime_config().tick(true);
    }
}

impl ReplicaTickerTask {
    pub(crate) fn new(raft: Raft, config: &RaftConfig, lease: LeaderLeaseExpiredFlag) -> Self {
        Self {
            raft,
            heartbeat_interval: Duration::from_millis(config.heartbeat_interval_ms),
            election_timeout_min: Duration::from_millis(config.election_timeout_ms_min),
            election_timeout_max: config.election_timeout_max(),
            lease,
        }
    }

    pub(crate) async fn run(self) {
        let mut server = self.raft.server_metrics();
        loop {
            let leads = server.borrow_and_update().state == ServerState::Leader;
            let pause =
                if leads { Some(self.pause_ticks_as_leader()) } else { self.schedule_follower_ticks().await };
            let Some(pause) = pause else { return };
            tokio::select! {
                biased;
                changed = server.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    continue;
                }
                () = tokio::time::sleep(pause) => {}
            }
            if leads {
                self.lease.set_lease_expired(self.has_lease_expired());
                if self.raft.trigger().heartbeat().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Disables a leader's ticks; returns the time until its next heartbeat.
    fn pause_ticks_as_leader(&self) -> Duration {
        self.raft.runtime_config().tick(false);
        timer_grid::time_to_next_line(self.heartbeat_interval)
    }

    /// Whether the lease that a quorum last granted this leader has expired. No other leader is elected before the minimum
    /// election timeout has passed as well, in which a leader sends two heartbeats.
    fn has_lease_expired(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_quorum = metrics.membership_config.membership().voter_ids().eq([metrics.id]);
        // A newly elected leader has no acknowledgement yet, and no commit of its own to announce.
        let confirmed = metrics.last_quorum_acked.as_ref();
        !is_quorum && confirmed.is_some_and(|at| at.elapsed() >= self.election_timeout_max)
    }

    /// Enables a follower's ticks if an election may be due; returns the time until the next check. `None` once the replica
    /// has stopped.
    async fn schedule_follower_ticks(&self) -> Option<Duration> {
        // The next term that this replica leads begins with another lease.
        self.lease.set_lease_expired(false);
        let last_contact = self.raft.with_raft_state(|state| state.vote_last_modified()).await.ok()?;
        let now = <RaftRuntime as AsyncRuntime>::Instant::now();
        let quiet = last_contact.map_or(Duration::ZERO, |last_contact| {
            (last_contact + self.election_timeout_min).saturating_duration_since(now)
        });
        self.raft.runtime_config().tick(quiet.is_zero());
        let pause = if quiet.is_zero() { self.heartbeat_interval } else { quiet };
        Some(pause + timer_grid::alignment_delay(pause))
    }
}

#[cfg(test)]
pub(crate) mod tests;
