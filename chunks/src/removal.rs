//! Decides whether a node may leave the cluster without costing a chunk a copy.

use crate::message::{ChunkError, Reply, Request};
use crate::node::{ChunkNode, PING_TIMEOUT};
use crate::status::ChunkStatus;
use futures_util::future::join_all;
use proto::{Code, Error, NodeId, NodeState, NodeView};
use std::sync::Arc;

/// The status of every node. Dead nodes are not asked. Empty in a cluster whose nodes may not know the request.
pub(crate) async fn survey(node: &Arc<ChunkNode>) -> Vec<(NodeId, Result<ChunkStatus, ChunkError>)> {
    let ask = async |view: NodeView| {
        let status = match view.state {
            NodeState::Dead if view.node != node.id => Err(ChunkError::Unreachable("it is dead".into())),
            _ => match node.call(view.node, &Request::Status, PING_TIMEOUT).await {
                Ok((Reply::Status(status), _)) => Ok(status),
                Ok(_) => Err(ChunkError::unexpected_reply()),
                Err(error) => Err(error),
            },
        };
        (view.node, status)
    };
    join_all(node.membership().into_iter().flat_map(|membership| membership.nodes).map(ask)).await
}

pub(crate) async fn check_removable(node: &Arc<ChunkNode>, leaver: NodeId) -> Result<(), Error> {
    let statuses = survey(node).await;
    let stores_chunks = statuses.iter().any(|(_, status)| match status {
        Ok(status) => status.generation > 0,
        // Only a node that has chunks can answer with an error.
        Err(error) => !matches!(error, ChunkError::Unreachable(_)),
    });
    let Some((_, own_status)) = statuses.iter().find(|(id, _)| *id == leaver).filter(|_| stores_chunks)
    else {
        return Ok(());
    };
    let refuse = |why: String| Err(Error::new(Code::Unavailable, why));
    let placement = node.refresh_placement().await?;
    if placement.is_member(leaver) {
        return refuse(format!("{leaver} is assigned chunks of files: drain it first"));
    }
    let is_current = |status: &ChunkStatus| status.generation == placement.generation;
    match own_status {
        Ok(status) if is_current(status) && status.unchecked_slots == 0 && status.surplus_chunks == 0 => {
            Ok(())
        }
        Ok(status) => refuse(format!(
            "{leaver} still hands off its chunks: {} chunks of {} bytes are left",
            status.chunks, status.bytes
        )),
        // Every acknowledged chunk had a second copy. With all other nodes done, it is on its new targets.
        Err(_) => {
            statuses.iter().filter(|(id, _)| *id != leaver).try_for_each(|(other, status)| match status {
                Ok(status) if is_current(status) && status.unchecked_slots == 0 => Ok(()),
                Ok(status) => refuse(format!(
                    "{other} still copies the chunks of {leaver}: {} of 256 slots are left",
                    status.unchecked_slots.max(1)
                )),
                Err(_) => refuse(format!(
                    "neither {leaver} nor {other} answers, and they may hold the only copies of some chunks"
                )),
            })
        }
    }
}
