//! A replica's peer-facing side: passes what the transport receives to openraft.
//!
//! A follower also records its leader's commit index here, for [`StalenessTracker`].

use super::SharedReplicaState;
use super::follower_admission::{AdmittedSnapshot, FollowerAdmission, IncomingEntries};
use crate::consensus::staleness::StalenessTracker;
use crate::consensus::state_machine::SharedStateMachine;
use crate::consensus::state_machine::adapter::Raft;
use crate::locks::lock_mutex;
use crate::storage::log::record::entry_bytes;
use crate::storage::snapshot::writer::SnapshotWriter;
use crate::storage::snapshot::{ReceiveSlotGuard, SnapshotHandle, SnapshotReader};
use crate::transport::{
    RaftMessageHandler, ReplicaStoppedError, SnapshotChunkReader, SnapshotChunkSource, SnapshotSink,
};
use crate::types::{
    AppendEntriesRequest, SnapshotMeta, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, TypeConfig, Vote, VoteRequest, VoteResponse,
};
use crate::values::transfer::{IncomingValues, InliningSnapshotReader};
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, lazy, ready};
use futures_util::stream::{BoxStream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use proto::NodeId;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// Why receiving a snapshot was aborted.
const OUTVOTED: &str = "its sender is no longer the leader, or the replica has stopped";

/// The error for a log that no elected leader can have; openraft relies on never seeing one.
const CONTRADICTS: &str = "the leader's log contradicts what was committed and applied here";

fn stopped_error<E: std::fmt::Display>(error: E) -> ReplicaStoppedError {
    ReplicaStoppedError(error.to_string())
}

/// Records the commit index in a leader's message.
fn record_leader_commit(
    staleness: &StalenessTracker,
    admission: &FollowerAdmission,
    shared: &SharedStateMachine,
    request: &AppendEntriesRequest,
) {
    if let Some(committed) = request.leader_commit {
        admission.record_commit_index(committed.index());
        staleness.record_leader_commit(request.vote, committed, *shared.watch_applied_index().borrow());
    }
}

fn sender_of(vote: &Vote) -> NodeId {
    NodeId(vote.leader_id().voted_for)
}

fn conflicts_with_applied(shared: &SharedStateMachine, request: &AppendEntriesRequest) -> bool {
    let entries = request.entries.iter().map(|entry| entry.log_id);
    shared
        .conflicts_with_applied(request.vote.leader_id().term, request.prev_log_id.into_iter().chain(entries))
}

impl SharedReplicaState {
    fn is_sole_voter(&self) -> bool {
        let metrics = self.server_metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().iter().flatten().eq([&self.node.0])
    }

    /// Answers its part of a [leadership query](crate::consensus::leadership_query). A sole voter refuses, because its disk is
    /// unconfirmed.
    pub(super) fn confirms_leader(&self, leader: NodeId, term: u64) -> bool {
        if !self.established.load(Ordering::Acquire) || self.is_sole_voter() {
            return false;
        }
        self.log.lock_state().view.vote == Some(Vote::new_committed(term, leader.0))
    }
}

impl RaftMessageHandler for SharedReplicaState {
    /// A replica that is alone in its group has not had its disk confirmed, and the disk may be a copy from a time when it
    /// was alone. A node that contacts it may then be a member that knows better.
    fn accepts_messages_from(&self, peer: NodeId, at: &str) -> bool {
        !self.is_sole_voter() || self.continuity.is_confirmed_by(peer, at)
    }

    fn handle_heartbeat(
        &self,
        request: AppendEntriesRequest,
    ) -> BoxFuture<'static, Result<StreamAppendResult, ReplicaStoppedError>> {
        record_leader_commit(&self.staleness, &self.follower_admission, &self.shared, &request);
        let (raft, shared) = (self.raft.clone(), self.shared.clone());
        let (quiescence, vote, heard_at) = (self.quiescence.clone(), request.vote, Instant::now());
        async move {
            // Check inside the future: this waits for the machine, and the caller must move on to other groups' messages.
            if conflicts_with_applied(&shared, &request) {
                return Err(stopped_error(CONTRADICTS));
            }
            let result = raft.append_entries(request).await.map_err(stopped_error)?;
            if result.is_ok() {
                quiescence.follower.record_raft_heartbeat(vote, heard_at);
            }
            Ok(result)
        }
        .boxed()
    }

    fn handle_append_stream(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest>,
    ) -> BoxStream<'static, Result<StreamAppendResult, ReplicaStoppedError>> {
        let (staleness, shared, admission) =
            (self.staleness.clone(), self.shared.clone(), self.follower_admission.clone());
        let contradicted = Arc::new(AtomicBool::new(false));
        let end = contradicted.clone();
        let accepted = requests.take_while(move |request| {
            record_leader_commit(&staleness, &admission, &shared, request);
            let follows = !conflicts_with_applied(&shared, request);
            contradicted.store(!follows, Ordering::Relaxed);
            ready(follows)
        });
        // Requests that wait here still occupy the leader's window, which bounds how many arrive.
        let (flow, admission) = (self.flow.clone(), self.follower_admission.clone());
        // A request holds the bytes drawn from the reserve until its reply; its entries are written by then.
        let drawn = Arc::new(Mutex::new(VecDeque::new()));
        let answered = drawn.clone();
        let (mut is_first, mut has_added) = (true, false);
        let admitted = accepted.then(move |request| {
            let (flow, admission, drawn) = (flow.clone(), admission.clone(), drawn.clone());
            // A request that begins beyond the log adds nothing to it, and its refusal shows a new leader where the log ends.
            let leaves_gap = std::mem::take(&mut is_first)
                && request.prev_log_id.is_some_and(|prev| prev.index() > admission.last_index());
            // Nor does one that ends within the log, and a new leader's commit index counts here only once one is accepted.
            let last = request.entries.last().map(|entry| entry.log_id);
            let added = last.filter(|last| !leaves_gap && !admission.log_reaches(*last));
            let is_first_to_add = added.is_some() && !std::mem::replace(&mut has_added, true);
            async move {
                let mut room = None;
                if let Some(last) = added {
                    flow.wait_for_log_capacity().await;
                    let bytes = request.entries.iter().map(|entry| entry_bytes(entry) as u64).sum();
                    let (leader, last_index) = (sender_of(&request.vote), last.index());
                    let entries = IncomingEntries { leader, bytes, last_index, is_first: is_first_to_add };
                    room = admission.admit_entries(entries).await;
                }
                lock_mutex(&drawn).push_back(room);
                request
            }
        });
        self.raft
            .stream_append(admitted.boxed())
            .map(move |result| {
                drop(lock_mutex(&answered).pop_front());
                result.map_err(stopped_error::<Fatal<TypeConfig>>)
            })
            .chain(
                lazy(move |_| end.load(Ordering::Relaxed))
                    .into_stream()
                    .filter_map(|contradicted| ready(contradicted.then(|| Err(stopped_error(CONTRADICTS))))),
            )
            .boxed()
    }

    fn handle_vote(
        &self,
        mut request: VoteRequest,
    ) -> BoxFuture<'static, Result<VoteResponse, ReplicaStoppedError>> {
        if let Some(rejection) = self.quiescence.reject_during_lease(&request) {
            return ready(Ok(rejection)).boxed();
        }
        let (raft, quiescence) = (self.raft.clone(), self.quiescence.clone());
        async move {
            if let Some(from) = request.leadership_transfer_from {
                // The wire gives only the term of the leader that transfers. The metrics lack a vote until it is durable.
                let own = raft.with_raft_state(|state| *state.vote_ref()).await.map_err(stopped_error)?;
                request.leadership_transfer_from =
                    (own.leader_id().term == from.leader_id().term).then_some(own);
            }
            quiescence.follower.is_vote_requested.store(true, Ordering::Relaxed);
            raft.vote(request).await.map_err(stopped_error::<RaftError<TypeConfig>>)
        }
        .boxed()
    }

    fn pre_vote(
        &self,
        request: VoteRequest,
    ) -> BoxFuture<'static, Result<VoteResponse, ReplicaStoppedError>> {
        if let Some(rejection) = self.quiescence.reject_during_lease(&request) {
            return ready(Ok(rejection)).boxed();
        }
        // openraft would grant it after the sync, and so void the election in which it has just voted.
        let is_voting = self.log.lock_state().view.is_syncing_vote;
        if is_voting || self.pre_votes.refuses(self.id, self.node, &request) {
            let vote = self.server_metrics.borrow_watched().vote;
            return ready(Ok(VoteResponse::new(vote, request.last_log_id, false))).boxed();
        }
        let raft = self.raft.clone();
        async move { raft.pre_vote(request).await.map_err(stopped_error::<RaftError<TypeConfig>>) }.boxed()
    }

    fn handle_transfer_leader(
        &self,
        request: TransferLeaderRequest,
    ) -> BoxFuture<'static, Result<TransferLeaderResponse, ReplicaStoppedError>> {
        self.quiescence.follower.revoke_lease(*request.from_leader());
        let raft = self.raft.clone();
        async move { raft.handle_transfer_leader(request).await.map_err(stopped_error) }.boxed()
    }

    fn begin_receiving_snapshot(&self, vote: Vote) -> BoxFuture<'static, io::Result<Box<dyn SnapshotSink>>> {
        let (raft, snapshots) = (self.raft.clone(), self.snapshots.clone());
        let (shared, admission) = (self.shared.clone(), self.follower_admission.clone());
        async move {
            // A deposed leader must not preempt a local snapshot build, nor the current leader's snapshot.
            if raft.server_metrics().borrow_watched().vote > vote {
                return Err(io::Error::other(OUTVOTED));
            }
            let admitted = admission.admit_snapshot(sender_of(&vote)).await?;
            // Without the leader's figure, assume that it is about as large as the state it replaces.
            let data_bytes =
                admitted.announced.map_or_else(|| shared.data_bytes(), |size| shared.bytes_to_receive(size));
            let slot = snapshots.writer_slot_lock().acquire_for_receive().await;
            let writer = snapshots.create_writer(data_bytes).await?;
            let values = IncomingValues::new(&shared);
            let incoming = IncomingSnapshot { raft, shared, admission, vote, admitted, writer, values, slot };
            Ok(Box::new(incoming) as Box<dyn SnapshotSink>)
        }
        .boxed()
    }
}

/// A snapshot being received by this replica. Its chunks are made durable beside the current snapshot; it becomes current
/// only after openraft has checked that the sender still leads.
struct IncomingSnapshot {
    raft: Raft,
    shared: Arc<SharedStateMachine>,
    admission: Arc<FollowerAdmission>,
    vote: Vote,
    admitted: AdmittedSnapshot,
    writer: SnapshotWriter,
    values: Option<IncomingValues>,
    slot: ReceiveSlotGuard,
}

impl IncomingSnapshot {
    /// Resolves once a vote is known that is later than the sender's, or the replica has stopped.
    async fn wait_for_newer_vote(&self) {
        let mut metrics = self.raft.server_metrics();
        while metrics.borrow_and_update().vote <= self.vote && metrics.changed().await.is_ok() {}
    }
}

impl SnapshotSink for IncomingSnapshot {
    fn append_snapshot_chunk(&mut self, piece: Bytes) -> BoxFuture<'_, io::Result<()>> {
        async move {
            self.admission.admit_snapshot_chunk(&mut self.admitted, piece.len() as u64)?;
            match &mut self.values {
                Some(values) => values.append_chunk(&piece, &mut self.writer).await,
                None => Ok(self.writer.append_chunk(piece).await?),
            }
        }
        .boxed()
    }

    fn wait_for_abort(&self) -> BoxFuture<'_, &'static str> {
        async {
            tokio::select! {
                biased;
                () = self.slot.wait_for_preemption() => "another snapshot is received instead",
                () = self.wait_for_newer_vote() => OUTVOTED,
            }
        }
        .boxed()
    }

    fn install_snapshot(
        self: Box<Self>,
        vote: Vote,
        meta: SnapshotMeta,
    ) -> BoxFuture<'static, io::Result<SnapshotResponse>> {
        async move {
            let Self { raft, shared, admitted, mut writer, values, slot: _slot, .. } = *self;
            writer.set_references(values.map(IncomingValues::finish).unwrap_or_default());
            if shared.conflicts_with_applied(vote.leader_id().term, meta.last_log_id) {
                return Err(io::Error::other(CONTRADICTS));
            }
            let index = meta.last_log_id.map_or(0, |id| id.index());
            shared.values.provenance.record_copy(index).await.map_err(io::Error::other)?;
            let snapshot: SnapshotHandle = writer.finish_without_installing(meta.clone()).await?;
            let _reserved = admitted.reservation.begin_loading();
            let received = openraft::Snapshot { meta, snapshot };
            raft.install_full_snapshot(vote, received).await.map_err(io::Error::other)
        }
        .boxed()
    }
}

impl SnapshotChunkSource for SnapshotHandle {
    fn chunk_reader(&self) -> Box<dyn SnapshotChunkReader> {
        match self.chunk_codec {
            Some(codec) => Box::new(InliningSnapshotReader::new(self.clone(), codec)),
            None => Box::new(self.open_reader()),
        }
    }
}

impl SnapshotChunkReader for SnapshotReader {
    fn next(&mut self) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        Box::pin(async move { Ok(SnapshotReader::next(self).await?) })
    }

    fn wait_for_withdrawal(&self) -> BoxFuture<'static, ()> {
        Box::pin(SnapshotReader::wait_for_withdrawal(self))
    }
}

#[cfg(test)]
mod tests;
