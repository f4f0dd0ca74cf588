//! What chunk storage needs from the node that it runs in.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::{Epoch, FormatLevel, NodeId, NodeView};
use std::time::Duration;

/// The node's view of its cluster, and its connections to other nodes.
pub trait Cluster: Send + Sync + 'static {
    /// The nodes in this node's shard map; `None` until it has a map. Must be cheap.
    fn membership(&self) -> Option<Membership>;

    /// The number of entries appended to this node's Raft log since it started. Chunk writes yield to them.
    fn log_entries(&self) -> u64;

    /// Sends `request` to [`Chunks::serve`](crate::Chunks::serve) of another node, and returns its reply or why there is none.
    /// Waits for room in the connection's queue within `timeout`.
    fn call(
        &self,
        node: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>>;
}

/// The part of the shard map that decides where chunks go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The epoch of the map.
    pub epoch: Epoch,
    /// The cluster's format level.
    pub level: FormatLevel,
    /// All nodes, by id.
    pub nodes: Vec<NodeView>,
}

impl Membership {
    /// Whether every node runs a build that stores chunks.
    pub(crate) fn supports_chunks(&self) -> bool {
        self.level >= FormatLevel::CHUNKS
    }
}
