//! Checks with the other nodes that this node's disk still holds everything it has ever reported.
//!
//! A data directory restored from an older copy has lost votes and entries that other nodes rely on, and cannot detect that
//! itself. Its peers can: each receives the disk's position (see [`crate::amnesia::position`]), records the highest (see
//! [`crate::amnesia::witness`]), and replies with the one it knew before. So no replica votes, campaigns or acknowledges
//! anything before
//!
//! 1. **all other voters of its group have confirmed** the disk's position at startup; or a majority has, itself included,
//!    and the rest had [`STRAGGLER_TIMEOUT`] to do so;
//! 2. the disk has counted this start, and **the same nodes know of it**: any earlier copy is behind from then on, whatever
//!    happens to this process.
//!
//! Until then the replica is as silent as after a crash, and it stays silent if the disk turns out to be behind. Every node
//! answers these requests from startup, even while it waits itself, so nodes that start together do not deadlock. A running
//! node reports its log position periodically, to detect copies made while it runs.
//!
//! **A replica that is alone in its group** has no peer to ask, and is active at once. The disk may be a copy from a time
//! when that was so. In that case the group has other members by now, and they contact the replica: each is asked about the
//! disk before the replica accepts its messages.
//!
//! If a replica was already active on a disk that is behind, the node stops and records the reason on disk: see
//! [`crate::amnesia::disk_rollback`].
//!
//! Copies that form a majority confirm each other, and may outgrow what an absent peer knows. So a node keeps its
//! [starts](crate::amnesia::start_history), and asks each peer before it reports to it, which would overwrite the evidence.
//!
//! Must never mistake a crash for a rollback: only durable positions are reported.

use crate::amnesia::disk_rollback::DiskRollbackRecord;
use crate::amnesia::position::{
    DiskHistoryPosition, decode_disk_position_report, decode_position_reply, encode_position_report,
    encode_reply, load_start_count,
};
use crate::amnesia::start_history::StartHistory;
use crate::amnesia::witness::PeerDiskWitness;
use crate::disk::Disk;
use crate::error::FatalNodeError;
use crate::failure::FatalErrorSignal;
use crate::replicas::ReplicaRegistry;
use crate::runtime::timer_grid::{next_line_after, sleep_aligned};
use crate::services;
use crate::storage::NodeStorage;
use crate::transport::{CallError, CallRejection, PeerTransport};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::{Incarnation, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How long to wait for the remaining nodes once a majority has replied, so that all nodes that start together can reply.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for one reply, and the delay before retrying a node that did not reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The pause before a start is counted again on a disk that was full.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(1);

/// How often new log records are reported to peers.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct RollbackCheckState {
    /// The start count reported to peers: the previous one until this start is counted.
    starts: u64,
    is_counted: bool,
    /// Whether a replica has asked for confirmation. A node without replicas, which only looks for a cluster to join, does
    /// not report its disk position.
    is_wanted: bool,
    /// The voters whose confirmation local replicas wait for, and how many replicas wait for each.
    awaited: BTreeMap<NodeId, usize>,
    /// The start count last reported to each peer.
    reported: BTreeMap<NodeId, u64>,
    /// Nodes that contacted a lone local replica and must be asked about the disk, with their addresses.
    unverified_peers: BTreeMap<NodeId, String>,
    /// Whether those that have not answered yet are waited for.
    awaits_stragglers: bool,
    /// Whether a local replica may have sent messages to peers since this process started.
    takes_part: bool,
    /// Whether any local replica may be active, even one that is alone in its group.
    may_send: bool,
    rollback: Option<DiskRollbackRecord>,
}

impl RollbackCheckState {
    fn has_reported_to(&self, node: NodeId) -> bool {
        self.reported.get(&node) == Some(&self.starts)
    }

    /// Whether enough of `voters` know the disk's position, counting the `own` node.
    fn has_confirmation_quorum(&self, voters: &BTreeSet<NodeId>, own: NodeId) -> bool {
        let knows = |node: &&NodeId| **node == own || self.has_reported_to(**node);
        let known = voters.iter().filter(knows).count();
        known == voters.len() || !self.awaits_stragglers && known * 2 > voters.len()
    }
}

/// Voters whose confirmation a replica waits for. They are polled only while it waits: they may be gone for good.
struct AwaitedVotersGuard<'a> {
    state: &'a watch::Sender<RollbackCheckState>,
    voters: BTreeSet<NodeId>,
}

impl<'a> AwaitedVotersGuard<'a> {
    fn new(state: &'a watch::Sender<RollbackCheckState>, voters: BTreeSet<NodeId>) -> Self {
        state.send_if_modified(|state| {
            let before = state.awaited.len();
            voters.iter().for_each(|voter| *state.awaited.entry(*voter).or_default() += 1);
            state.awaited.len() > before
        });
        Self { state, voters }
    }
}

impl Drop for AwaitedVotersGuard<'_> {
    fn drop(&mut self) {
        self.state.send_if_modified(|state| {
            for voter in &self.voters {
                if let Some(replicas) = state.awaited.get_mut(voter) {
                    *replicas -= 1;
                }
            }
            state.awaited.retain(|_, replicas| *replicas > 0);
            false
        });
    }
}

/// See the [module](self).
pub(crate) struct DiskRollbackDetector {
    node: NodeId,
    incarnation: Incarnation,
    disk: Arc<dyn Disk>,
    storage: NodeStorage,
    /// The disk's position when this process started: nothing higher was reported before.
    initial_position: DiskHistoryPosition,
    /// Ends with this start, counted or not.
    history: StartHistory,
    transport: Arc<PeerTransport>,
    state: watch::Sender<RollbackCheckState>,
    /// Held while the start is counted.
    counting: tokio::sync::Mutex<()>,
    failure: FatalErrorSignal,
}

impl DiskRollbackDetector {
    pub(crate) async fn load_detector(
        node: NodeId,
        incarnation: Incarnation,
        disk: &Arc<dyn Disk>,
        storage: &NodeStorage,
        transport: &Arc<PeerTransport>,
        failure: &FatalErrorSignal,
    ) -> Result<Arc<Self>, FatalNodeError> {
        let forgotten = DiskRollbackRecord::load(disk, incarnation).await?;
        if let Some(forgotten) = &forgotten {
            tracing::error!(%node, "replicas keep silent: {forgotten}");
        }
        let found =
            DiskHistoryPosition { starts: load_start_count(disk).await?, record: storage.durable_sequence() };
        let history = StartHistory::load(disk, found).await?.with_start(found);
        let state = RollbackCheckState {
            starts: found.starts,
            awaits_stragglers: true,
            rollback: forgotten,
            ..RollbackCheckState::default()
        };
        Ok(Arc::new(Self {
            node,
            incarnation,
            disk: disk.clone(),
            storage: storage.clone(),
            initial_position: found,
            history,
            transport: transport.clone(),
            state: watch::Sender::new(state),
            counting: tokio::sync::Mutex::default(),
            failure: failure.clone(),
        }))
    }

    /// Waits until a replica may become active, given the voters of each of its group's configurations.
    pub(crate) async fn wait_confirmed_by(&self, voters: &[BTreeSet<NodeId>]) {
        let is_alone = voters.iter().flatten().all(|voter| *voter == self.node);
        let _awaited = AwaitedVotersGuard::new(&self.state, voters.iter().flatten().copied().collect());
        self.wait_until_may_send(is_alone, |state| {
            voters.iter().all(|voters| state.has_confirmation_quorum(voters, self.node))
        })
        .await;
    }

    /// Waits until a replica with no state on this disk may become active: the disk may be a copy that predates the replica.
    pub(crate) async fn wait_rollback_ruled_out(&self) {
        let is_alone = self.transport.known_nodes().is_empty();
        self.wait_until_may_send(is_alone, |state| self.has_enough_confirmations(state)).await;
    }

    /// Whether [`wait_rollback_ruled_out`](Self::wait_rollback_ruled_out) would return at once.
    pub(crate) fn is_confirmed(&self) -> bool {
        let state = self.state.borrow();
        state.is_counted && state.rollback.is_none() && self.has_enough_confirmations(&state)
    }

    fn has_enough_confirmations(&self, state: &RollbackCheckState) -> bool {
        let others = self.transport.known_nodes();
        let mut known = others.iter().map(|node| state.has_reported_to(*node));
        if state.awaits_stragglers {
            known.all(|known| known)
        } else {
            others.is_empty() || known.any(|known| known)
        }
    }

    /// Whether `node` has confirmed this disk since the process started. If not, schedules a request to the address `at`.
    pub(crate) fn is_confirmed_by(&self, node: NodeId, at: &str) -> bool {
        let mut is_vouched = false;
        self.state.send_if_modified(|state| {
            let is_behind = state.rollback.is_some();
            is_vouched = !is_behind && state.reported.contains_key(&node);
            !is_behind && !is_vouched && state.unverified_peers.insert(node, at.to_owned()).is_none()
        });
        is_vouched
    }

    /// Holds back the reply to a voter's `question` until that voter has confirmed this disk, if a replica is active here. Once
    /// confirmed, an intact voter would let a rolled-back leader overwrite its log. The wait is short, for links that work one way.
    pub(crate) async fn check_may_confirm(
        &self,
        voter: NodeId,
        question: Bytes,
        replicas: &ReplicaRegistry,
    ) -> Result<(), CallRejection> {
        // A mere query activates no replica, and two nodes must not wait for each other.
        let is_query = decode_disk_position_report(question).is_ok_and(|(_, position)| position.starts == 0);
        if is_query || !self.state.borrow().takes_part {
            return Ok(());
        }
        let has_answered =
            |state: &RollbackCheckState| state.rollback.is_some() || state.reported.contains_key(&voter);
        let mut state = self.state.subscribe();
        let is_answered = has_answered(&state.borrow());
        if !is_answered
            && self.nodes_relying_on_disk(replicas).contains_key(&voter)
            && timeout(REPLY_TIMEOUT / 2, state.wait_for(has_answered)).await.is_err()
        {
            tracing::debug!(%voter, "confirms a peer that has not confirmed this disk");
        }
        let rollback = self.state.borrow().rollback.clone();
        rollback.map_or(Ok(()), |rollback| Err(CallRejection::Unavailable(rollback.to_string())))
    }

    /// A readable reason why local replicas are silent; `None` if they are not, or wait only for their own groups.
    pub(crate) fn blocked_reason(&self) -> Option<String> {
        let state = self.state.borrow();
        if let Some(forgotten) = &state.rollback {
            return Some(forgotten.to_string());
        }
        // A node without replicas requests no confirmation, and nothing is blocked.
        if !state.is_wanted || state.may_send || self.has_enough_confirmations(&state) {
            return None;
        }
        let silent = self.transport.known_nodes().into_iter().filter(|node| !state.has_reported_to(*node));
        let silent: Vec<String> = silent.map(|node| node.to_string()).collect();
        Some(format!("waits for {} to say whether the data directory is up to date", silent.join(" or ")))
    }

    /// Resolves once this disk is known to be behind a position it reported.
    pub(crate) async fn wait_for_rollback(&self) {
        let mut state = self.state.subscribe();
        if state.wait_for(|state| state.rollback.is_some()).await.is_err() {
            pending::<()>().await;
        }
    }

    /// The node that knew a higher position of this disk, and its address.
    pub(crate) fn rollback_witness(&self) -> Option<(NodeId, String)> {
        self.state.borrow().rollback.as_ref().map(|forgotten| (forgotten.by, forgotten.at.clone()))
    }

    /// Waits for `enough`, counts the start, and waits until enough nodes know the new count.
    async fn wait_until_may_send(&self, is_alone: bool, enough: impl Fn(&RollbackCheckState) -> bool) {
        self.state.send_if_modified(|state| !std::mem::replace(&mut state.is_wanted, true));
        let mut state = self.state.subscribe();
        loop {
            if state.wait_for(|state| state.rollback.is_none() && enough(state)).await.is_err() {
                // The sender lives in `self`.
                pending::<()>().await;
            }
            let mut may_speak = false;
            self.state.send_if_modified(|state| {
                may_speak = state.is_counted && state.rollback.is_none() && enough(state);
                state.takes_part |= may_speak && !is_alone;
                state.may_send |= may_speak;
                false
            });
            if may_speak {
                return;
            }
            self.increment_start_count().await;
        }
    }

    async fn increment_start_count(&self) {
        let _counting = self.counting.lock().await;
        if self.state.borrow().is_counted {
            return;
        }
        loop {
            // Completes even if the caller is cancelled: on a slow disk no caller would ever wait long enough.
            let (disk, state, history) = (self.disk.clone(), self.state.clone(), self.history.clone());
            let saving = common::task::spawn(async move {
                let starts = history.save(&disk).await?;
                state.send_modify(|state| (state.starts, state.is_counted) = (starts, true));
                Ok::<_, FatalNodeError>(())
            });
            let saved = saving.await.unwrap_or_else(|error| Err(FatalNodeError::Storage(error.to_string())));
            let Err(fatal) = saved else { return };
            if !matches!(fatal, FatalNodeError::Full(_)) {
                self.failure.report_fatal(fatal);
                pending::<()>().await;
            }
            // The reserved space is being freed.
            sleep(DISK_FULL_BACKOFF).await;
        }
    }

    /// Reports the disk's position to peers for as long as the node runs.
    pub(crate) async fn run_position_reports(self: Arc<Self>, replicas: Arc<ReplicaRegistry>) {
        let mut state = self.state.subscribe();
        if state.wait_for(|state| state.is_wanted).await.is_err() {
            return;
        }
        let mut straggler_timer = pin!(sleep(STRAGGLER_TIMEOUT));
        let mut reached = self.transport.subscribe_new_connections();
        let mut turns: BTreeMap<NodeId, OutgoingPositionReportState> = BTreeMap::new();
        let mut asking = FuturesUnordered::new();
        let mut starts = None;
        loop {
            let (is_patient, takes_part, may_report, now) = {
                let state = state.borrow_and_update();
                if starts != Some(state.starts) {
                    // Every node must learn of a new start.
                    starts = Some(state.starts);
                    turns.values_mut().for_each(|turn| turn.next = None);
                }
                let may_report = state.is_counted && state.rollback.is_none();
                (state.awaits_stragglers, state.takes_part, may_report, Instant::now())
            };
            let position = starts
                .filter(|_| may_report)
                .map(|starts| DiskHistoryPosition { starts, record: self.storage.durable_sequence() });
            let listeners = self.nodes_relying_on_disk(&replicas);
            let is_searching = !listeners.is_empty() && (is_patient || !takes_part);
            for (node, address) in listeners {
                let turn = turns.entry(node).or_default();
                if turn.is_report_due(position.unwrap_or(self.initial_position), now) {
                    turn.is_in_flight = true;
                    asking.push(self.clone().report_position(
                        node,
                        address,
                        position.filter(|_| turn.has_answered),
                    ));
                }
            }
            tokio::select! {
                biased;
                Some((node, reported_position, answer)) = asking.next() => {
                    let turn = turns.entry(node).or_default();
                    // A start counted since the request was sent must be reported without delay.
                    let is_stale = starts != Some(reported_position.starts);
                    turn.on_request_finished(reported_position, answer.is_some(), is_stale, Instant::now());
                    self.state.send_if_modified(|state| {
                        state.unverified_peers.remove(&node);
                        false
                    });
                    if let Some(forgotten) = answer.and_then(|known| self.check_known_position(node, reported_position, known)) {
                        self.stop_on_rollback(forgotten).await;
                    }
                }
                // A reconnected node may have missed or lost the last report.
                Ok(node) = reached.recv() => {
                    if let Some(turn) = turns.get_mut(&node) {
                        (turn.reported, turn.next) = (None, None);
                    }
                }
                // The sender lives in `self`.
                _ = state.changed() => {}
                () = &mut straggler_timer, if is_patient => self.state.send_modify(|state| state.awaits_stragglers = false),
                () = sleep(RETRY_INTERVAL), if is_searching => {}
                () = sleep_aligned(REPORT_INTERVAL) => {}
            }
        }
    }

    /// The nodes that rely on this disk, with their addresses if known. Initially all other nodes, because the disk may have
    /// lost track of which ones do.
    fn nodes_relying_on_disk(&self, replicas: &ReplicaRegistry) -> BTreeMap<NodeId, String> {
        let mut listeners = BTreeMap::new();
        let is_settled = {
            let state = self.state.borrow();
            listeners.extend(state.awaited.keys().map(|node| (*node, String::new())));
            listeners.extend(state.unverified_peers.clone());
            !state.awaits_stragglers
                && state.reported.values().any(|reported_starts| *reported_starts == state.starts)
        };
        if !is_settled {
            for node in self.transport.known_nodes() {
                listeners.entry(node).or_default();
            }
        }
        let mut voters = BTreeMap::new();
        replicas.running_replicas().iter().for_each(|replica| replica.add_voter_addresses(&mut voters));
        listeners.extend(voters);
        listeners.remove(&self.node);
        listeners
    }

    /// Reports `position` to a node, or only asks it. Returns the highest position that it may have known before, and the one
    /// that it knew, if it replies.
    async fn report_position(
        self: Arc<Self>,
        node: NodeId,
        address: String,
        position: Option<DiskHistoryPosition>,
    ) -> (NodeId, DiskHistoryPosition, Option<DiskHistoryPosition>) {
        let question = encode_position_report(self.incarnation, position.unwrap_or_default());
        let answer = self
            .transport
            .call_peer_service(node, &address, services::POSITION, question, REPLY_TIMEOUT)
            .await;
        let known = match answer {
            Ok(answer) => decode_position_reply(answer)
                .inspect_err(|error| tracing::warn!(%node, %error, "peer sent a malformed disk position"))
                .ok(),
            // The peer's build does not track disk positions.
            Err(CallError::Refused(CallRejection::Unsupported(_))) => Some(DiskHistoryPosition::default()),
            Err(error) => {
                tracing::debug!(%node, %error, "it has not yet reported the last position it saw for this disk");
                None
            }
        };
        (node, position.unwrap_or(self.initial_position), known)
    }

    /// Checks the position that `by` knew, which is at most `reported` if this is the same disk. Returns the rollback if a
    /// replica was active before it was detected.
    fn check_known_position(
        &self,
        by: NodeId,
        reported: DiskHistoryPosition,
        known: DiskHistoryPosition,
    ) -> Option<DiskRollbackRecord> {
        let Some(here) = self.history.find_rollback(reported, known) else {
            self.state.send_if_modified(|state| {
                state.reported.insert(by, reported.starts) != Some(reported.starts)
            });
            return None;
        };
        let forgotten = DiskRollbackRecord { by, at: self.transport.peer_address(by), known, here };
        let mut has_spoken = false;
        let is_news = self.state.send_if_modified(|state| {
            let is_news = state.rollback.is_none();
            state.rollback.get_or_insert_with(|| forgotten.clone());
            has_spoken = state.may_send;
            is_news
        });
        if !is_news {
            return None;
        }
        tracing::error!(node = %self.node, "replicas keep silent: {forgotten}");
        has_spoken.then_some(forgotten)
    }

    /// Records the rollback on disk and stops the node.
    async fn stop_on_rollback(&self, forgotten: DiskRollbackRecord) {
        if let Err(fatal) = forgotten.save(&self.disk, self.incarnation).await {
            tracing::warn!(node = %self.node, %fatal, "the next start has to find out again that the disk is behind");
        }
        self.failure.report_fatal(FatalNodeError::Outdated { node: self.node, why: forgotten.to_string() });
    }
}

/// The state of position reports to one peer.
#[derive(Debug, Default)]
struct OutgoingPositionReportState {
    is_in_flight: bool,
    reported: Option<DiskHistoryPosition>,
    /// When the next report is due; `None` means at once.
    next: Option<Instant>,
    has_answered: bool,
}

impl OutgoingPositionReportState {
    /// Records that a report was acknowledged or got no reply.
    fn on_request_finished(
        &mut self,
        position: DiskHistoryPosition,
        is_answer: bool,
        is_stale: bool,
        now: Instant,
    ) {
        self.is_in_flight = false;
        if is_answer {
            (self.reported, self.has_answered) = (Some(position), true);
        }
        self.next = match is_answer {
            true if is_stale => None,
            true => Some(next_line_after(now, REPORT_INTERVAL)),
            false => Some(now + RETRY_INTERVAL),
        };
    }

    fn is_report_due(&self, position: DiskHistoryPosition, now: Instant) -> bool {
        !self.is_in_flight && self.reported != Some(position) && self.next.is_none_or(|next| next <= now)
    }
}

/// Handles a peer's report of its disk position, using `witness`.
pub(crate) async fn handle_position_report(
    witness: &PeerDiskWitness,
    from: NodeId,
    question: Bytes,
) -> Result<Bytes, CallRejection> {
    let (incarnation, position) = decode_disk_position_report(question)
        .map_err(|error| CallRejection::Unsupported(error.to_string()))?;
    let known = witness.record_disk_position(from, incarnation, position).await;
    let known = known.map_err(|error| CallRejection::Unavailable(error.to_string()))?;
    Ok(encode_reply(known))
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::btree::CollectBTree;

    const OWN: NodeId = NodeId(1);

    fn state(reported_to: &[u64], is_patient: bool) -> RollbackCheckState {
        RollbackCheckState {
            starts: 4,
            is_counted: false,
            is_wanted: true,
            awaited: BTreeMap::new(),
            reported: reported_to.iter().map(|&node| (NodeId(node), 4)).collect(),
            unverified_peers: BTreeMap::new(),
            awaits_stragglers: is_patient,
            takes_part: false,
            may_send: false,
            rollback: None,
        }
    }

    fn voters(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect_set()
    }

    /// All others are waited for, for a time; after that a majority is enough, and less never is.
    #[test]
    fn a_majority_is_enough_in_the_end() {
        let three = voters(&[1, 2, 3]);
        assert!(state(&[], true).has_confirmation_quorum(&voters(&[1]), OWN));
        assert!(state(&[2, 3], true).has_confirmation_quorum(&three, OWN));
        assert!(!state(&[2], true).has_confirmation_quorum(&three, OWN));
        assert!(state(&[2], false).has_confirmation_quorum(&three, OWN));
        assert!(!state(&[], false).has_confirmation_quorum(&three, OWN));
        assert!(!state(&[2], false).has_confirmation_quorum(&voters(&[1, 2, 3, 4]), OWN));
        // Without a vote of its own, the others must be a majority by themselves.
        assert!(!state(&[2], false).has_confirmation_quorum(&voters(&[2, 3, 4]), OWN));
        assert!(state(&[2, 3], false).has_confirmation_quorum(&voters(&[2, 3, 4]), OWN));
    }

    /// A report of an earlier start does not confirm this one.
    #[test]
    fn an_earlier_start_does_not_count() {
        let mut state = state(&[2, 3], false);
        state.starts += 1;
        assert!(!state.has_confirmation_quorum(&voters(&[1, 2, 3]), OWN));
        state.reported.insert(NodeId(3), 5);
        assert!(state.has_confirmation_quorum(&voters(&[1, 2, 3]), OWN));
    }

    /// A peer receives each new position once, when its report is due.
    #[tokio::test(start_paused = true)]
    async fn each_has_its_turn() {
        let (now, here) = (Instant::now(), DiskHistoryPosition { starts: 1, record: 1 });
        let later = DiskHistoryPosition { record: 2, ..here };
        assert!(OutgoingPositionReportState::default().is_report_due(here, now));
        let turn = OutgoingPositionReportState {
            reported: Some(here),
            next: Some(now + REPORT_INTERVAL),
            ..OutgoingPositionReportState::default()
        };
        assert!(!turn.is_report_due(here, now + REPORT_INTERVAL));
        assert!(!turn.is_report_due(later, now));
        assert!(turn.is_report_due(later, now + REPORT_INTERVAL));
        assert!(
            !OutgoingPositionReportState { is_in_flight: true, ..turn }
                .is_report_due(later, now + REPORT_INTERVAL)
        );
    }

    /// A peer whose reply was in flight while the start was counted gets the new count at once.
    #[tokio::test(start_paused = true)]
    async fn a_new_start_does_not_wait() {
        let (now, before) = (Instant::now(), DiskHistoryPosition { starts: 1, record: 1 });
        let counted = DiskHistoryPosition { starts: 2, ..before };
        let mut turn =
            OutgoingPositionReportState { is_in_flight: true, ..OutgoingPositionReportState::default() };
        turn.on_request_finished(before, true, true, now);
        assert!(turn.is_report_due(counted, now) && turn.reported == Some(before));
        turn.on_request_finished(counted, true, false, now);
        assert!(!turn.is_report_due(counted, now + REPORT_INTERVAL) && turn.reported == Some(counted));
        turn.on_request_finished(counted, false, false, now);
        assert!(!turn.is_report_due(before, now) && turn.is_report_due(before, now + RETRY_INTERVAL));
    }
}
