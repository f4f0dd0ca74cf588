//! openraft's view of a peer: one client per group and target, over the lanes to that node. The errors decide how openraft
//! retries; see [`super::rpc_error`].

use super::PeerTransport;
use super::append::{AppendItem, AppendStreamContext, ReplicationLogFloor, start_append_stream};
use super::conflict_hints::VoterLogs;
use super::crossed_pre_votes::CrossedPreVotes;
use super::frame::{FrameKind, ReceivedFrame};
use super::lane_kind::LaneKind;
use super::local::LocalNodeContext;
use super::message::{
    self, AppendHeader, decode_append_result, decode_transfer_response, decode_vote_response,
};
use super::peer::PeerConnectionState;
use super::queue::LaneCallQueue;
use super::rpc_error::{decode_failure_reason, malformed_reply_error, rpc_error, rpc_rejected_error};
use super::snapshot::{self, SnapshotChunkSource};
use crate::codec::DecodeError;
use crate::types::{
    AppendEntriesRequest, MembershipNodeRecord, Node, RaftMemberAddresses, SnapshotResponse,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, TypeConfig, Vote, VoteRequest,
    VoteResponse,
};
use bytes::Bytes;
use common::backoff::{self, jitter};
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RPCTypes,
    RaftNetworkFactory,
};
use proto::{GroupId, NodeId};
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

type OpenraftSnapshot<D> = openraft::type_config::alias::SnapshotOf<TypeConfig, D>;

/// The first and the longest backoff of openraft's replication after `Unreachable`; each is twice the one before.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How much longer than other replies a vote may take: it waits for the voter's sync in progress, and for its own.
const VOTE_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether this node's lease as the leader of one group has expired. Another leader may have been elected by then, and have
/// committed more. So followers are not sent the commit index: they would take it for the latest one.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaderLeaseExpiredFlag {
    expired: Arc<AtomicBool>,
}

impl LeaderLeaseExpiredFlag {
    pub(crate) fn set_lease_expired(&self, expired: bool) {
        self.expired.store(expired, Ordering::Relaxed);
    }

    /// Removes the commit index from a request if the lease has expired.
    fn hide_commit_if_expired(&self, request: AppendEntriesRequest) -> AppendEntriesRequest {
        let leader_commit = request.leader_commit.filter(|_| !self.expired.load(Ordering::Relaxed));
        AppendEntriesRequest { leader_commit, ..request }
    }
}

impl PeerTransport {
    /// The factory for openraft's clients of `group`. `floor` closes the streams of followers that its log has left behind,
    /// `lease` decides whether they are sent the commit index, and `D` is its snapshot data.
    pub(crate) fn raft_client_factory<D: SnapshotChunkSource>(
        self: &Arc<Self>,
        group: GroupId,
        floor: ReplicationLogFloor,
        lease: LeaderLeaseExpiredFlag,
        pre_votes: CrossedPreVotes,
    ) -> RaftClientFactory<D> {
        RaftClientFactory {
            transport: self.clone(),
            group,
            floor,
            lease,
            pre_votes,
            votes: VoterLogs::default(),
            snapshots: PhantomData,
        }
    }

    /// Announces the `election` for which the leader with vote `from` has stepped down, past its queued entries. The candidate is
    /// told to campaign with the log that it has, and any other voter to vote for it. Waits for no reply.
    pub(crate) fn announce_step_down(
        &self,
        group: GroupId,
        (voter, node): (u64, &Node),
        from: Vote,
        election: &VoteRequest,
    ) {
        let MembershipNodeRecord { address, replica } = &**node;
        let queue = self
            .get_or_create_peer(NodeId(voter), &address.peer)
            .lane_queue(&self.local, LaneKind::Heartbeat);
        let (mailbox, mut body) = (replica.frame_group_address(group), Vec::new());
        let kind = if voter == election.vote.leader_id().voted_for {
            message::encode_transfer_request(&mut body, &TransferLeaderRequest::new(from, voter, None));
            FrameKind::TransferLeader
        } else {
            message::encode_vote_request(&mut body, election);
            FrameKind::Vote
        };
        common::task::spawn(async move {
            let put = |into: &mut Vec<u8>| into.extend_from_slice(&body);
            let Ok(call) = queue.start_call(kind, mailbox, body.len(), put) else { return };
            if call.wait_for_reply(VOTE_SYNC_TIMEOUT).await.is_err() {
                tracing::debug!(%group, voter, "a voter has not confirmed that its leader stepped down");
            }
        });
    }

    /// One group's client for one peer. Connects only when used.
    pub(crate) fn raft_client<D: SnapshotChunkSource>(
        &self,
        group: GroupId,
        target: NodeId,
        address: &RaftMemberAddresses,
    ) -> RaftPeerClient<D> {
        let peer = self.get_or_create_peer(target, &address.peer);
        let (local, floor, lease) =
            (self.local.clone(), ReplicationLogFloor::default(), LeaderLeaseExpiredFlag::default());
        let pre_votes = CrossedPreVotes::default();
        RaftPeerClient {
            local,
            peer,
            group,
            heartbeats: false,
            floor,
            lease,
            pre_votes,
            votes: VoterLogs::default(),
            snapshots: PhantomData,
        }
    }
}

/// Creates the clients of one group. `D` is the source of a snapshot's chunks.
pub(crate) struct RaftClientFactory<D> {
    pub(crate) transport: Arc<PeerTransport>,
    pub(crate) group: GroupId,
    pub(crate) floor: ReplicationLogFloor,
    pub(crate) lease: LeaderLeaseExpiredFlag,
    pub(crate) pre_votes: CrossedPreVotes,
    pub(crate) votes: VoterLogs,
    pub(crate) snapshots: PhantomData<fn() -> D>,
}

impl<D: SnapshotChunkSource> RaftClientFactory<D> {
    /// Messages to a member are addressed to exactly the replica that the membership names, and reach no other.
    fn create_peer_client(&self, target: u64, node: &Node) -> RaftPeerClient<D> {
        let MembershipNodeRecord { address, replica } = &**node;
        let client =
            self.transport.raft_client(replica.frame_group_address(self.group), NodeId(target), address);
        RaftPeerClient {
            lease: self.lease.clone(),
            pre_votes: self.pre_votes.clone(),
            votes: self.votes.clone(),
            ..client
        }
    }
}

impl<D: SnapshotChunkSource> RaftNetworkFactory<TypeConfig> for RaftClientFactory<D> {
    type Network = RaftPeerClient<D>;

    async fn new_client(&mut self, target: u64, node: &Node) -> RaftPeerClient<D> {
        let floor = self.floor.clone();
        RaftPeerClient { floor, ..self.create_peer_client(target, node) }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> RaftPeerClient<D> {
        RaftPeerClient { heartbeats: true, ..self.create_peer_client(target, node) }
    }
}

/// One group's client for one peer.
pub(crate) struct RaftPeerClient<D> {
    pub(crate) local: Arc<LocalNodeContext>,
    pub(crate) peer: Arc<PeerConnectionState>,
    pub(crate) group: GroupId,
    /// Whether appends are heartbeats and travel on their lane.
    pub(crate) heartbeats: bool,
    pub(crate) floor: ReplicationLogFloor,
    pub(crate) lease: LeaderLeaseExpiredFlag,
    pub(crate) pre_votes: CrossedPreVotes,
    pub(crate) votes: VoterLogs,
    pub(crate) snapshots: PhantomData<fn() -> D>,
}

impl<D: SnapshotChunkSource> RaftPeerClient<D> {
    fn lane_queue(&self, lane: LaneKind) -> Arc<LaneCallQueue> {
        self.peer.lane_queue(&self.local, lane)
    }

    fn timeout_error(&self, action: RPCTypes, timeout: Duration) -> RPCError<TypeConfig> {
        let (id, target) = (self.local.node.0, self.peer.id.0);
        RPCError::Timeout(Timeout { action, id, target, timeout })
    }

    /// Sends one RPC, on the heartbeat lane for heartbeats and otherwise on the entries lane, and decodes the reply.
    async fn send_rpc<T>(
        &self,
        kind: FrameKind,
        action: RPCTypes,
        timeout: Duration,
        put: impl FnOnce(&mut Vec<u8>),
        take: impl FnOnce(Bytes) -> Result<T, DecodeError>,
    ) -> Result<T, RPCError<TypeConfig>> {
        let lane = if kind == FrameKind::Heartbeat { LaneKind::Heartbeat } else { LaneKind::Entries };
        let call = self
            .lane_queue(lane)
            .start_call(kind, self.group, 64, put)
            .map_err(|failure| rpc_error(&failure))?;
        match call.wait_for_reply(timeout).await {
            Ok(ReceivedFrame { kind: FrameKind::Reply, payload, .. }) => {
                take(payload).map_err(|error| malformed_reply_error(&error))
            }
            Ok(frame) => Err(rpc_rejected_error(decode_failure_reason(frame.payload))),
            Err(failure) if failure.timed_out && failure.sent => Err(self.timeout_error(action, timeout)),
            Err(failure) => Err(rpc_error(&failure)),
        }
    }

    async fn send_heartbeat(&self, request: &AppendEntriesRequest, timeout: Duration) -> AppendItem {
        assert!(request.entries.is_empty(), "openraft's heartbeat carries no entries");
        let head = AppendHeader::from_request(request);
        let put = |into: &mut Vec<u8>| message::encode_heartbeat(into, &head);
        self.send_rpc(FrameKind::Heartbeat, RPCTypes::AppendEntries, timeout, put, decode_append_result).await
    }
}

impl<D: SnapshotChunkSource> NetStreamAppend<TypeConfig> for RaftPeerClient<D> {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest> + OptionalSend + Unpin + 'static,
    {
        let lease = self.lease.clone();
        let input = input.map(move |request| lease.hide_commit_if_expired(request));
        // openraft waits for a reply without limit, and sends no other heartbeat meanwhile.
        let timeout = option.hard_ttl();
        if self.heartbeats {
            let client = &*self;
            let beats =
                input.then(move |request| async move { client.send_heartbeat(&request, timeout).await });
            return Box::pin(async move { Ok(Box::pin(beats) as BoxStream<'s, AppendItem>) });
        }
        let appender = AppendStreamContext {
            queue: self.lane_queue(LaneKind::Entries),
            group: self.group,
            config: self.local.config.clone(),
            window: self.peer.window.clone(),
            requests: self.peer.append_requests.clone(),
            floor: self.floor.clone(),
        };
        #[cfg(any(debug_assertions, feature = "mutations"))]
        if crate::mutation::assumes_ack_from(self.local.node, self.peer.id) {
            return Box::pin(async move {
                super::forged_acks::start_stream_with_forged_acks(appender, input, timeout)
            });
        }
        let (votes, voter) = (&self.votes, (self.peer.id, self.group));
        Box::pin(async move {
            let replies = start_append_stream(appender, input, timeout)?;
            Ok(Box::pin(replies.map(move |reply| votes.add_hint(voter, reply))) as BoxStream<'s, AppendItem>)
        })
    }
}

impl<D: SnapshotChunkSource> NetVote<TypeConfig> for RaftPeerClient<D> {
    async fn vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RPCError<TypeConfig>> {
        let put = |into: &mut Vec<u8>| message::encode_vote_request(into, &request);
        let response = self
            .send_rpc(
                FrameKind::Vote,
                RPCTypes::Vote,
                option.hard_ttl() + VOTE_SYNC_TIMEOUT,
                put,
                decode_vote_response,
            )
            .await?;
        self.votes.record_vote((self.peer.id, self.group), &response);
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RPCError<TypeConfig>> {
        let put = |into: &mut Vec<u8>| message::encode_vote_request(into, &request);
        let _in_flight = self.pre_votes.begin_request(self.peer.id, &request);
        self.send_rpc(FrameKind::PreVote, RPCTypes::PreVote, option.hard_ttl(), put, decode_vote_response)
            .await
    }
}

impl<D: SnapshotChunkSource> NetTransferLeader<TypeConfig> for RaftPeerClient<D> {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse, RPCError<TypeConfig>> {
        let put = |into: &mut Vec<u8>| message::encode_transfer_request(into, &request);
        let timeout = option.soft_ttl();
        self.send_rpc(
            FrameKind::TransferLeader,
            RPCTypes::TransferLeader,
            timeout,
            put,
            decode_transfer_response,
        )
        .await
    }
}

impl<D: SnapshotChunkSource> NetSnapshot<TypeConfig> for RaftPeerClient<D> {
    type SnapshotData = D;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: OpenraftSnapshot<D>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse, StreamingError<TypeConfig>> {
        let transfer = snapshot::SnapshotSendContext {
            queue: self.lane_queue(LaneKind::Bulk),
            group: self.group,
            config: self.local.config.clone(),
            slots: self.peer.snapshots.clone(),
            is_resumable: self.local.resumes_snapshots.load(Ordering::Relaxed),
        };
        let OpenraftSnapshot { meta, snapshot } = snapshot;
        let pieces = snapshot.chunk_reader();
        let _hold = self.floor.snapshot_holds.hold(meta.last_log_id.map_or(0, |id| id.index()));
        // From here on it is held by its reader alone.
        drop(snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = transfer.send_snapshot(&vote, &meta, pieces) => result,
        }
    }
}

impl<D: SnapshotChunkSource> NetBackoff<TypeConfig> for RaftPeerClient<D> {
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(backoff_delays()))
    }
}

/// Jittered between half of each backoff and all of it, so that replicas that lost a peer together do not retry together.
fn backoff_delays() -> impl Iterator<Item = Duration> + Send + 'static {
    let mut delays = backoff::Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    std::iter::repeat_with(move || jitter(delays.next_delay(), &mut crate::random()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A peer that rejects requests or is down is retried less and less often, but at least once a second.
    #[test]
    fn pauses_grow_up_to_a_bound() {
        let pauses: Vec<Duration> = backoff_delays().take(50).collect();
        assert!(pauses[0] <= BACKOFF_MIN);
        assert!(
            pauses[5..].iter().all(|pause| (BACKOFF_MAX / 2..=BACKOFF_MAX).contains(pause)),
            "{pauses:?}"
        );
        assert!(pauses[5..].iter().any(|pause| *pause != pauses[5]), "they are not in step");
    }
}
