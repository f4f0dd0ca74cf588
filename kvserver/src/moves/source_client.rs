//! The destination's client for a move's source: its leader, and the node that serves the copy.
//!
//! Chooses which node to ask, for how long, and which next. Must never treat a timeout as a reply that the copy is unknown.

use super::message::{MOVE_SERVICE, MoveSourceReply, MoveSourceRequest};
use super::source::MoveSourceServer;
use crate::replica::local::LocalReplicas;
use crate::routing::routes::RoutingTable;
use bytes::Bytes;
use kvserver_machine::check_piece;
use proto::{ClusterMap, Epoch, GroupId, NodeId, ShardCopyId};
use raftstore::{CallError, Host};
use shardctrler::ControllerHandle;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a source or the controller may take to answer.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before retrying an unanswered request.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long a source node may take to send a chunk before the destination asks another.
const CHUNK_TIMEOUT: Duration = Duration::from_millis(700);

/// A chunk received from the source.
#[derive(Debug)]
pub(super) struct FetchedChunk {
    /// The node that serves the copy.
    pub(super) holder: NodeId,
    pub(super) bytes: Vec<u8>,
    pub(super) remaining: u64,
    pub(super) frozen: Option<Epoch>,
}

/// The result of fetching a chunk from one source node.
#[derive(Debug)]
enum ChunkFetchResult {
    Chunk(FetchedChunk),
    /// The node does not know the copy.
    Ended,
    /// A chunk that this build cannot decode, and why.
    Unreadable(String),
    /// No reply that shows whether the node knows the copy.
    Inconclusive(String),
}

/// Classifies the reply of `holder`. An undecodable chunk must not be proposed: in the log it would stop every replica of
/// this build.
fn classify_chunk_reply(holder: NodeId, answer: Result<Bytes, CallError>) -> ChunkFetchResult {
    let word = match answer {
        Ok(answer) => proto::decode::<MoveSourceReply>(&answer).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    match word {
        Ok(MoveSourceReply::Piece { bytes, remaining, frozen }) => match check_piece(&bytes) {
            Ok(()) => ChunkFetchResult::Chunk(FetchedChunk { holder, bytes, remaining, frozen }),
            Err(raftstore::LoadError(why)) => ChunkFetchResult::Unreadable(why),
        },
        Ok(MoveSourceReply::Ended) => ChunkFetchResult::Ended,
        Ok(other) => ChunkFetchResult::Inconclusive(other.to_string()),
        Err(why) => ChunkFetchResult::Inconclusive(why),
    }
}

/// See the [module](self). Cheap to clone: each request in flight has its own.
#[derive(Clone)]
pub(super) struct MoveSourceClient {
    pub(super) host: Arc<Host>,
    pub(super) controller: Arc<ControllerHandle>,
    pub(super) replicas: Arc<LocalReplicas>,
    /// Serves the copy directly if this node also leads the source group.
    pub(super) source: Arc<MoveSourceServer>,
    /// The source.
    pub(super) from: GroupId,
    /// Why this build could not decode a chunk from the source, once that has happened.
    pub(super) unreadable: Arc<OnceLock<String>>,
}

impl MoveSourceClient {
    /// The map as this node knows it.
    pub(super) fn cluster_map(&self) -> Option<Arc<ClusterMap>> {
        self.controller.map().borrow().clone()
    }

    /// Sends a request to the source's leader; returns that node and its reply.
    ///
    /// # Errors
    /// Why no answer came within [`REQUEST_TIMEOUT`].
    pub(super) async fn call_leader(
        &self,
        question: &MoveSourceRequest,
    ) -> Result<(NodeId, MoveSourceReply), String> {
        let until = Instant::now() + REQUEST_TIMEOUT;
        let mut leader = self.source_leader();
        let mut why = "the source has no leader".to_owned();
        while Instant::now() < until {
            let Some((node, address)) = leader.take().or_else(|| self.source_leader()) else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let left = until.saturating_duration_since(Instant::now());
            let answer = self.call_node(node, &address, question, left).await;
            match answer.map(|answer| proto::decode::<MoveSourceReply>(&answer)) {
                Ok(Ok(MoveSourceReply::NotLeader(next))) => {
                    leader = next.and_then(|next| Some((next, self.peer_address_of(next)?)));
                    sleep(RETRY_DELAY / 4).await;
                }
                Ok(Ok(word)) => return Ok((node, word)),
                Ok(Err(malformed)) => return Err(malformed.to_string()),
                Err(error) => {
                    why = error.to_string();
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        Err(why)
    }

    /// Like [`call_leader`](Self::call_leader), but asks only `node`, once.
    pub(super) async fn call_if_leading(
        &self,
        node: NodeId,
        question: &MoveSourceRequest,
    ) -> Result<MoveSourceReply, String> {
        let address = self.peer_address_of(node).ok_or_else(|| format!("{node} is not on the map"))?;
        let answer = self.call_node(node, &address, question, REQUEST_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?;
        match proto::decode::<MoveSourceReply>(&answer).map_err(|error| error.to_string())? {
            MoveSourceReply::NotLeader(_) => Err(format!("{node} does not lead the source")),
            reply => Ok(reply),
        }
    }

    /// Fetches a chunk from any source node that knows the copy, `holder` first. `None` if the chunk is undecodable, or if
    /// no node knows the copy and no silent one returns within `patience`.
    pub(super) async fn fetch_chunk(
        self,
        holder: Option<NodeId>,
        (copy, number, bytes_max): (ShardCopyId, u64, u32),
        retry_timeout: Duration,
    ) -> Option<FetchedChunk> {
        let question = MoveSourceRequest::Next { copy, number, bytes_max };
        let until = Instant::now() + retry_timeout;
        loop {
            let mut unheard = false;
            for (node, address) in self.candidate_nodes(holder) {
                let answer = self.call_node(node, &address, &question, CHUNK_TIMEOUT).await;
                match classify_chunk_reply(node, answer) {
                    ChunkFetchResult::Chunk(piece) => return Some(piece),
                    ChunkFetchResult::Ended => {}
                    ChunkFetchResult::Unreadable(why) => {
                        tracing::warn!(%copy, number, %node, %why, "the source runs another build");
                        self.unreadable.get_or_init(|| why);
                        return None;
                    }
                    ChunkFetchResult::Inconclusive(why) => {
                        tracing::debug!(%copy, number, %node, %why, "a source node sent no chunk");
                        unheard = true;
                    }
                }
            }
            if !unheard || Instant::now() >= until {
                return None;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Tells the node that serves a copy to end it. If this is lost, the copy times out.
    pub(super) async fn end_copy(&self, holder: NodeId, copy: ShardCopyId) {
        let Some(address) = self.peer_address_of(holder) else { return };
        if let Err(error) =
            self.call_node(holder, &address, &MoveSourceRequest::End { copy }, REQUEST_TIMEOUT).await
        {
            tracing::debug!(%copy, %error, "cannot notify the source that a copy has ended");
        }
    }

    async fn call_node(
        &self,
        node: NodeId,
        address: &str,
        question: &MoveSourceRequest,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let body = Bytes::from(proto::encode(question));
        if node == self.host.node() {
            let late = |_| CallError::MaybeDelivered(format!("this node did not answer within {deadline:?}"));
            return Ok(tokio::time::timeout(deadline, self.source.serve_request(&body))
                .await
                .map_err(late)??);
        }
        self.host.call(node, address, MOVE_SERVICE, body, deadline).await
    }

    /// The source's nodes, those most likely to know a copy served by `holder` first.
    fn candidate_nodes(&self, holder: Option<NodeId>) -> Vec<(NodeId, String)> {
        let leader = self.source_leader().map(|(node, _)| node);
        let mut nodes: Vec<NodeId> = holder.into_iter().chain(leader).collect();
        if let Some(map) = self.cluster_map()
            && let Some(view) = map.groups.iter().find(|view| view.group == self.from)
        {
            nodes.extend(view.voters.keys().copied());
        }
        let mut known = BTreeSet::new();
        nodes.retain(|node| known.insert(*node));
        nodes.into_iter().filter_map(|node| Some((node, self.peer_address_of(node)?))).collect()
    }

    fn peer_address_of(&self, node: NodeId) -> Option<String> {
        RoutingTable::peer_address(&*self.cluster_map()?, node)
    }

    /// The leader of the source, by its own replica here, or by the map.
    fn source_leader(&self) -> Option<(NodeId, String)> {
        let here = self.replicas.get(self.from).and_then(|replica| replica.group.leader());
        let leader = here.or_else(|| {
            let map = self.cluster_map()?;
            map.groups.iter().find(|view| view.group == self.from)?.leader
        })?;
        Some((leader, self.peer_address_of(leader)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a chunk that this build can decode completely is passed on; a newer or corrupt one is never proposed.
    #[test]
    fn only_pieces_that_can_be_read_are_handed_on() {
        let answered = |bytes: &[u8]| {
            let word = MoveSourceReply::Piece { bytes: bytes.to_vec(), remaining: 1, frozen: None };
            classify_chunk_reply(NodeId(2), Ok(Bytes::from(proto::encode(&word))))
        };
        for good in [&b""[..], b"\x02", b"\x02\x00\x07", b"\x03\x0a\x05", b"\x04\x0a\x05"] {
            let result = answered(good);
            assert!(
                matches!(&result, ChunkFetchResult::Chunk(piece) if piece.bytes == good),
                "{result:?} of {good:?}"
            );
        }
        for (bad, why) in [
            (&b"\x06\x00\x07"[..], "piece has format version 6, this build reads 2 to 5"),
            (b"\x02\xfa", ""),
            (b"\x02\x00", ""),
        ] {
            let result = answered(bad);
            assert!(
                matches!(&result, ChunkFetchResult::Unreadable(message) if message.contains(why)),
                "{result:?} of {bad:?}"
            );
        }
        let ended = Ok(Bytes::from(proto::encode(&MoveSourceReply::Ended)));
        assert!(matches!(classify_chunk_reply(NodeId(2), ended), ChunkFetchResult::Ended));
        for unheard in [Ok(Bytes::from_static(b"\x02")), Err(CallError::MaybeDelivered("late".to_owned()))] {
            assert!(matches!(classify_chunk_reply(NodeId(2), unheard), ChunkFetchResult::Inconclusive(_)));
        }
    }
}
