//! A replica's timers: a leader's heartbeats and quorum check, and a follower's [election timer](election_timer).
//!
//! openraft's own timers are off. They know nothing of sleeping groups or slow disks, and they tie the timeouts of
//! requests to those of elections; see [`RaftConfig::to_openraft`]. In a [quiescent](crate::consensus::quiescence) group
//! nothing is triggered.
//!
//! The heartbeats of all groups in a process are aligned on the [`timer_grid`], so that those to one peer are sent together. If
//! this task ends early, the group must stop: nothing else would start its election.

mod election_timer;

use super::state_machine::adapter::Raft;
use crate::config::RaftConfig;
use crate::consensus::quiescence::ReplicaQuiescence;
use crate::consensus::role::watch_role;
use crate::consensus::staleness::StalenessTracker;
use crate::consensus::step_down::step_down;
use crate::mutation::{Mutation, is_on};
use crate::runtime::timer_grid;
use crate::storage::log::state::GroupStorage;
use crate::transport::PeerTransport;
use crate::transport::raft_client::LeaderLeaseExpiredFlag;
use election_timer::ElectionTimer;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use proto::GroupId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The task that runs one replica's timers. It ends when the replica stops.
pub(crate) struct ReplicaTickerTask {
    pub(crate) group: GroupId,
    pub(crate) raft: Raft,
    pub(crate) config: RaftConfig,
    pub(crate) lease: LeaderLeaseExpiredFlag,
    pub(crate) quiescence: Arc<ReplicaQuiescence>,
    pub(crate) staleness: Arc<StalenessTracker>,
    pub(crate) transport: Arc<PeerTransport>,
    pub(crate) log: Arc<GroupStorage>,
    /// Turns true once a membership names this very replica.
    pub(crate) may_campaign: watch::Receiver<bool>,
}

impl Drop for ReplicaTickerTask {
    fn drop(&mut self) {
        self.quiescence.leader.set_leading(false);
    }
}

impl ReplicaTickerTask {
    pub(crate) async fn run(self) {
        let mut server = watch_role(&self.raft);
        let (mut has_led, mut led_until) = (false, None);
        let mut last_won_term = server.borrow_watched().vote.leader_id().term;
        loop {
            let (leads, term, is_sole_voter) = {
                let metrics = server.borrow_and_update();
                let is_sole_voter = metrics.membership_config.membership().voter_ids().eq([metrics.id]);
                if metrics.vote.is_committed() {
                    last_won_term = metrics.vote.leader_id().term;
                }
                (metrics.state == ServerState::Leader, metrics.vote.leader_id().term, is_sole_voter)
            };
            if std::mem::replace(&mut has_led, leads) && !leads {
                led_until = Some(Instant::now());
            }
            self.quiescence.leader.set_leading(leads);
            tokio::select! {
                biased;
                changed = server.changed() => if changed.is_err() {
                    return;
                },
                () = self.lead(term, is_sole_voter), if leads => return,
                () = self.follow(is_sole_voter, led_until, term.saturating_sub(last_won_term)), if !leads => return,
            }
        }
    }

    /// Triggers a leader's heartbeats, and steps down if no quorum answers them in time (CheckQuorum, Raft thesis §6.2).
    /// Otherwise heartbeats that arrive, but whose replies do not, would prevent every election.
    async fn lead(&self, term: u64, is_sole_voter: bool) {
        let RaftConfig { heartbeat_interval_ms, election_timeout_ms_min, .. } = self.config;
        let (interval, lease) = (Duration::from_millis(heartbeat_interval_ms), self.config.leader_lease());
        // Counted in heartbeats and not in time, so that a leader that was paused asks before it gives up.
        let unanswered_max = election_timeout_ms_min / heartbeat_interval_ms;
        let (began, mut unanswered) = (Instant::now(), 0);
        if is_sole_voter {
            // Its lease may have expired while it had other voters.
            self.lease.set_lease_expired(false);
        }
        loop {
            timer_grid::sleep_aligned(interval).await;
            self.quiescence.leader.wait_until_awake().await;
            if !is_sole_voter {
                let silence = self.check_lease().unwrap_or_else(|| began.elapsed());
                unanswered = if silence < lease { 0 } else { unanswered + 1 };
                if unanswered > unanswered_max && !hides_mutation() {
                    let silence_ms = silence.as_millis();
                    tracing::warn!(group = %self.group, term, silence_ms, "no quorum answers this leader: stepping down");
                    step_down(&self.raft, term, None, None).await;
                    continue;
                }
            }
            if self.raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }

    /// Passes on how long ago a quorum acknowledged this leader, and returns that; `None` if none has since its election.
    fn check_lease(&self) -> Option<Duration> {
        let silence = self.quiescence.leader.time_since_quorum()?;
        self.lease.set_lease_expired(silence >= self.config.leader_lease());
        self.quiescence.leader.renew_before_write_if_due(silence);
        self.staleness.record_own_quorum(silence);
        Some(silence)
    }

    async fn follow(&self, is_sole_voter: bool, led_until: Option<Instant>, leaderless_terms: u64) {
        // The next term that this replica leads begins with another lease.
        self.lease.set_lease_expired(false);
        if self.may_campaign.clone().wait_for(|may| *may).await.is_err() {
            return;
        }
        let Self { raft, config, quiescence, transport, .. } = self;
        let timer = ElectionTimer {
            raft,
            config,
            quiescence: &quiescence.follower,
            transport,
            log: &self.log,
            led_until,
            leaderless_terms,
        };
        if is_sole_voter { timer.elect_sole_voter().await } else { timer.run().await }
    }
}

/// These mutations show only at a leader that was replaced.
fn hides_mutation() -> bool {
    is_on(Mutation::ReadWithoutReadIndex) || is_on(Mutation::BelieveOldAnswers)
}

#[cfg(test)]
pub(crate) mod tests;
