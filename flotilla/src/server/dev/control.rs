//! The dev cluster's playground: each node's state, and the command channel to its driver.

use futures_util::future::BoxFuture;
use proto::NodeId;
use service_host::{Action, NodeState, Playground, PlaygroundNode};
use tokio::sync::{mpsc, oneshot, watch};

/// Maximum queued commands per node.
const COMMANDS_MAX: usize = 16;

/// Handles to all dev nodes.
pub(super) struct DevClusterControl {
    /// In the order of their ids.
    members: Vec<DevNodeHandle>,
}

struct DevNodeHandle {
    id: NodeId,
    http: String,
    state: watch::Receiver<NodeState>,
    orders: mpsc::Sender<DevNodeCommand>,
}

/// The driver's end of a node's channels.
pub(super) struct NodeDriverChannelEnds {
    pub(super) state: watch::Sender<NodeState>,
    orders: mpsc::Receiver<DevNodeCommand>,
}

/// An action for a node, with its reply channel.
pub(super) struct DevNodeCommand {
    pub(super) action: Action,
    pub(super) answer: oneshot::Sender<Result<(), String>>,
}

impl DevClusterControl {
    /// Creates handles for these ids and HTTP addresses, and the drivers' ends.
    pub(super) fn new(
        nodes: impl IntoIterator<Item = (NodeId, String)>,
    ) -> (Self, Vec<NodeDriverChannelEnds>) {
        let join = |(id, http)| {
            let (state, state_rx) = watch::channel(NodeState::Running);
            let (order, orders) = mpsc::channel(COMMANDS_MAX);
            (
                DevNodeHandle { id, http, state: state_rx, orders: order },
                NodeDriverChannelEnds { state, orders },
            )
        };
        let (members, seats) = nodes.into_iter().map(join).unzip();
        (Self { members }, seats)
    }
}

impl NodeDriverChannelEnds {
    /// Waits for the next command.
    pub(super) async fn next_command(&mut self) -> DevNodeCommand {
        match self.orders.recv().await {
            Some(order) => order,
            // All senders are gone.
            None => std::future::pending().await,
        }
    }
}

impl Playground for DevClusterControl {
    fn nodes(&self) -> Vec<PlaygroundNode> {
        let describe = |member: &DevNodeHandle| PlaygroundNode {
            id: member.id,
            http: member.http.clone(),
            state: *member.state.borrow(),
        };
        self.members.iter().map(describe).collect()
    }

    fn act(&self, node: NodeId, action: Action) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let member = self.members.iter().find(|member| member.id == node);
            let member = member.ok_or_else(|| format!("this cluster has no {node}"))?;
            let (answer, answered) = oneshot::channel();
            let ends = || "the cluster is shutting down".to_owned();
            member.orders.send(DevNodeCommand { action, answer }).await.map_err(|_| ends())?;
            answered.await.map_err(|_| ends())?
        })
    }
}
