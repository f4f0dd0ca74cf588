//! The interface that a node offers its peers: the transport decodes their messages and calls it.
//!
//! Implemented by the host over its groups, and by fakes under test.

use crate::types::{
    AppendEntriesRequest, SnapshotMeta, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, Vote, VoteRequest, VoteResponse,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use proto::{GroupId, NodeId};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Handles received messages.
pub(crate) trait InboundHandler: Send + Sync + 'static {
    /// This node's replica of `group`, if one is running.
    fn replica_handler(&self, group: GroupId) -> Option<Arc<dyn RaftMessageHandler>>;

    /// Executes a request of `from` for one of the node's services. Calls run concurrently and in any order; the future is
    /// dropped once `deadline` has passed, because the caller no longer waits.
    ///
    /// # Errors
    /// [`CallRejection`] if the request had no effect and will have none. Later errors belong in the reply's own bytes.
    fn handle_service_call(
        &self,
        from: NodeId,
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallRejection>>;
}

/// Why a call was rejected without being executed; it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallRejection {
    /// A bounded queue is full; later it may not be.
    #[error("overloaded: {0}")]
    Overloaded(String),
    /// The node is starting or stopping, or does not host what was requested.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The service is unknown or the body malformed; a retry changes nothing.
    #[error("unsupported: {0}")]
    Unsupported(String),
}

/// The replica has stopped; carries the reason, for logs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("replica stopped: {0}")]
pub(crate) struct ReplicaStoppedError(pub(crate) String);

/// One group's replica, as its peers reach it.
pub(crate) trait RaftMessageHandler: Send + Sync + 'static {
    /// Whether this replica accepts messages from `peer` yet, whose advertised address is `at`. Called for each message, so
    /// it must not block.
    fn accepts_messages_from(&self, peer: NodeId, at: &str) -> bool;

    /// One append that stands alone: a heartbeat.
    fn handle_heartbeat(
        &self,
        request: AppendEntriesRequest,
    ) -> BoxFuture<'static, Result<StreamAppendResult, ReplicaStoppedError>>;

    /// Appends in order, answered in order. The answers end after the first that is not a success, or once the
    /// requests have ended and are answered.
    fn handle_append_stream(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest>,
    ) -> BoxStream<'static, Result<StreamAppendResult, ReplicaStoppedError>>;

    /// A candidate's request for this replica's vote.
    fn handle_vote(
        &self,
        request: VoteRequest,
    ) -> BoxFuture<'static, Result<VoteResponse, ReplicaStoppedError>>;

    /// A pre-vote: asks whether a vote would be granted.
    fn pre_vote(&self, request: VoteRequest)
    -> BoxFuture<'static, Result<VoteResponse, ReplicaStoppedError>>;

    /// The leader asks another replica to lead.
    fn handle_transfer_leader(
        &self,
        request: TransferLeaderRequest,
    ) -> BoxFuture<'static, Result<TransferLeaderResponse, ReplicaStoppedError>>;

    /// Prepares to receive a snapshot from the leader identified by `vote`. Preempts any snapshot being received; the future
    /// waits for that.
    fn begin_receiving_snapshot(&self, vote: Vote) -> BoxFuture<'static, io::Result<Box<dyn SnapshotSink>>>;
}

/// A snapshot that is being received; dropping it before [`install_snapshot`](Self::install_snapshot) discards what came.
pub(crate) trait SnapshotSink: Send + 'static {
    /// Appends the next chunk, exactly as the sender's machine produced it.
    fn append_snapshot_chunk(&mut self, piece: Bytes) -> BoxFuture<'_, io::Result<()>>;

    /// Resolves with the reason once the transfer should be aborted; the caller then drops the sink.
    fn wait_for_abort(&self) -> BoxFuture<'_, &'static str>;

    /// Installs the received chunks as the replica's state, provided the sender's vote is still current. May take minutes;
    /// dropping the future must leave the replica with its old state or the new one.
    fn install_snapshot(
        self: Box<Self>,
        vote: Vote,
        meta: SnapshotMeta,
    ) -> BoxFuture<'static, io::Result<SnapshotResponse>>;
}
