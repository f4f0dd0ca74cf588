//! Fault injection for `flotilla dev`: the console stops, pauses and partitions nodes to show how the others react.

use futures_util::future::BoxFuture;
use proto::NodeId;
use serde::{Deserialize, Serialize};

/// In-process nodes that accept injected faults.
pub trait Playground: Send + Sync {
    /// All nodes, in the order of their ids, whatever their state.
    fn nodes(&self) -> Vec<PlaygroundNode>;

    /// Applies `action` to `node` and waits for it to finish.
    ///
    /// # Errors
    /// The reason, for display.
    fn act(&self, node: NodeId, action: Action) -> BoxFuture<'_, Result<(), String>>;
}

/// One node of a [`Playground`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlaygroundNode {
    /// Its id.
    pub id: NodeId,
    /// Its HTTP address, `host:port`.
    pub http: String,
    /// Its current state.
    pub state: NodeState,
}

/// The state of a node of a [`Playground`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeState {
    /// The node runs normally.
    Running,
    /// Its traffic is held.
    Paused,
    /// It serves clients but is partitioned from the other nodes.
    CutOff,
    /// It does not run.
    Stopped,
}

/// A fault or recovery for a node of a [`Playground`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Shuts it down gracefully.
    Stop,
    /// Starts it again on its data.
    Start,
    /// Holds its traffic.
    Pause,
    /// Releases the held traffic.
    Resume,
    /// Partitions it from the other nodes.
    CutOff,
    /// Heals the partition.
    Rejoin,
}
