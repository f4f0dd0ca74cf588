//! Decides when a replica that does not lead campaigns.
//!
//! ```text
//!   last contact ─── timeout ───▶ pre-vote, unless the leader's lease holds
//!   last contact ─── election_timeout_ms_max + timeout ───▶ pre-vote ─── timeout ───▶ pre-vote ...
//! ```
//!
//! Each timeout is drawn anew between the shortest and the longest election timeout. openraft ignores the first attempt while
//! it follows a leader, so it counts only after a transfer or a failed election.
//!
//! A pre-vote changes no term, and replies count for whichever round is open when they arrive. So attempts may follow each
//! other faster than a round trip, and slow links need no longer timeouts. A vote waits for two disks, however, and the next
//! election voids it. So a timeout begins once this replica's vote is durable and the other disk has had as long, and the
//! timeouts grow from the third term without a leader on.
//!
//! A former leader abstains until the others have had time to elect one of themselves. Its log is usually the longest, so it
//! would win back what it could not serve.

use crate::config::RaftConfig;
use crate::consensus::quiescence::follower::FollowerQuiescence;
use crate::consensus::state_machine::adapter::Raft;
use crate::runtime::{random, timer_grid};
use crate::storage::log::state::GroupStorage;
use crate::transport::{PeerTransport, PendingConnection};
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, ServerState};
use proto::NodeId;
use rand::RngExt;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// A sole voter's election waits only for its disk, and another attempt would start it over.
const SOLE_VOTER_TIMEOUT: Duration = Duration::from_secs(60);

/// For how many of the longest election timeouts a former leader abstains: its lease, and an election with a split vote.
const ABSTENTION_TIMEOUTS: u32 = 3;

/// By how much failed elections can lengthen the timeouts.
const BACKOFF_MAX: u64 = 4;

/// See the [module](self).
pub(super) struct ElectionTimer<'a> {
    pub(super) raft: &'a Raft,
    pub(super) config: &'a RaftConfig,
    pub(super) quiescence: &'a FollowerQuiescence,
    pub(super) transport: &'a PeerTransport,
    pub(super) log: &'a GroupStorage,
    /// When this replica last ceased to lead.
    pub(super) led_until: Option<Instant>,
    /// How many terms have begun since the last one whose leader it knew.
    pub(super) leaderless_terms: u64,
}

impl ElectionTimer<'_> {
    /// Campaigns whenever the leader has been silent for too long, until the replica stops.
    pub(super) async fn run(&self) {
        let (mut known_contact, mut timeout) = (None, self.draw_timeout());
        let (mut heard_at, mut due) = (Instant::now(), Instant::now() + timeout);
        let mut connecting = Vec::new();
        loop {
            self.hold_election_while_quiescent().await;
            self.quiescence.is_vote_requested.store(false, Ordering::Relaxed);
            let vote = self.raft.with_raft_state(|state| (state.vote_last_modified(), *state.vote_ref()));
            let Ok((contact, vote)) = vote.await else { return };
            // This replica may have voted since that answer, and its campaign would depose the winner.
            if self.quiescence.is_vote_requested.load(Ordering::Relaxed) {
                continue;
            }
            let now = Instant::now();
            if let Some(contact) = contact.filter(|contact| known_contact != Some(*contact)) {
                (known_contact, timeout) = (Some(contact), self.draw_timeout());
                heard_at = now.checked_sub(contact.elapsed()).unwrap_or(now);
                due = heard_at + timeout;
                connecting.clear();
            }
            if let Some(led_until) = self.led_until.filter(|_| !vote.is_committed()) {
                due = due.max(led_until + self.config.election_timeout_max() * ABSTENTION_TIMEOUTS);
            }
            if !vote.is_committed()
                && let Some(synced) = self.votes_synced_at()
            {
                due = due.max(synced + timeout);
            }
            if now < due {
                self.sleep_towards(due).await;
                continue;
            }
            let after_lease = heard_at + self.config.election_timeout_max() + timeout;
            due = if vote.is_committed() && now < after_lease {
                connecting = self.connect_to_voters();
                after_lease
            } else {
                connecting.clear();
                now + self.draw_timeout()
            };
            if self.raft.trigger().elect(true).await.is_err() {
                return;
            }
        }
    }

    /// Elects a replica that is its group's only voter at once. Returns when the replica stops.
    pub(super) async fn elect_sole_voter(&self) {
        let is_candidate = self.raft.server_metrics().borrow_watched().state == ServerState::Candidate;
        if is_candidate {
            sleep(SOLE_VOTER_TIMEOUT).await;
        }
        while self.raft.trigger().elect(false).await.is_ok() {
            sleep(SOLE_VOTER_TIMEOUT).await;
        }
    }

    /// When voters with disks like this one have synced their votes. Bounded, because this disk may have hung alone.
    fn votes_synced_at(&self) -> Option<Instant> {
        let own = self.log.lock_state().view.last_vote_sync.clone()?;
        Some(own.end + (own.end - own.start).min(self.config.election_timeout_max() * BACKOFF_MAX as u32))
    }

    fn draw_timeout(&self) -> Duration {
        let shortest = Duration::from_millis(self.config.election_timeout_ms_min);
        let backoff = self.leaderless_terms.saturating_sub(1).clamp(1, BACKOFF_MAX) as u32;
        random().random_range(shortest..self.config.election_timeout_max()) * backoff
    }

    /// Uses the rest of the lease for the two round trips that a connection takes: followers rarely have one to each other.
    fn connect_to_voters(&self) -> Vec<PendingConnection> {
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        if !membership.voter_ids().any(|voter| voter == metrics.id) {
            return Vec::new();
        }
        let followers = membership
            .voter_ids()
            .filter(|voter| *voter != metrics.id && Some(*voter) != metrics.current_leader);
        let addresses =
            followers.filter_map(|voter| Some((voter, &membership.get_node(&voter)?.address.peer)));
        addresses
            .flat_map(|(voter, address)| self.transport.connect_raft_lanes(NodeId(voter), address))
            .collect()
    }

    /// Waits until an election timeout has passed without a node heartbeat, of which openraft knows nothing.
    async fn hold_election_while_quiescent(&self) {
        let mut drawn = None;
        while let Some(start) = self.quiescence.election_timeout_start() {
            let deadline = start + *drawn.get_or_insert_with(|| self.draw_timeout());
            if deadline <= Instant::now() {
                return;
            }
            tokio::select! {
                biased;
                () = self.quiescence.wait_for_revocation() => {}
                () = self.sleep_towards(deadline) => {}
            }
        }
    }

    /// Sleeps until the last heartbeat line before `deadline`, when the node is awake anyway; without one, until `deadline`.
    async fn sleep_towards(&self, deadline: Instant) {
        let interval = Duration::from_millis(self.config.heartbeat_interval_ms);
        let line = timer_grid::next_line_after(deadline, interval) - interval;
        sleep_until(if line > Instant::now() { line } else { deadline }).await;
    }
}
