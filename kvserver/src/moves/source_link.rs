//! The destination's client for a move's source: its leader, and the node that serves the copy.
//!
//! Chooses which node to ask, for how long, and which next. Must never treat a timeout as a reply that the copy is unknown.

use super::message::{MOVE_SERVICE, Question, Word};
use super::source::Source;
use crate::machine::check_piece;
use crate::replica::LocalReplicas;
use crate::routing::routes::Routes;
use bytes::Bytes;
use proto::{ClusterMap, Epoch, GroupId, NodeId, ShardCopyId};
use raftstore::{CallError, Host};
use shardctrler::ControllerHandle;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a source or the controller may take to answer.
pub(super) const ASK_TIME: Duration = Duration::from_secs(2);

/// The delay before retrying an unanswered request.
const PACE: Duration = Duration::from_millis(100);

/// How long a source node may take to send a chunk before the destination asks another.
const PIECE_TIME: Duration = Duration::from_millis(700);

/// A chunk received from the source.
#[derive(Debug)]
pub(super) struct Piece {
    /// The node that serves the copy.
    pub(super) holder: NodeId,
    pub(super) bytes: Vec<u8>,
    pub(super) remaining: u64,
    pub(super) frozen: Option<Epoch>,
}

/// The result of fetching a chunk from one source node.
#[derive(Debug)]
enum Said {
    Piece(Piece),
    /// The node does not know the copy.
    Ended,
    /// A chunk that this build cannot decode, and why.
    Unreadable(String),
    /// No reply that shows whether the node knows the copy.
    Unheard(String),
}

/// Classifies the reply of `holder`. An undecodable chunk must not be proposed: in the log it would stop every replica of
/// this build.
fn said(holder: NodeId, answer: Result<Bytes, CallError>) -> Said {
    let word = match answer {
        Ok(answer) => proto::decode::<Word>(&answer).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    match word {
        Ok(Word::Piece { bytes, remaining, frozen }) => match check_piece(&bytes) {
            Ok(()) => Said::Piece(Piece { holder, bytes, remaining, frozen }),
            Err(why) => Said::Unreadable(why),
        },
        Ok(Word::Ended) => Said::Ended,
        Ok(other) => Said::Unheard(other.to_string()),
        Err(why) => Said::Unheard(why),
    }
}

/// See the [module](self). Cheap to clone: each request in flight has its own.
#[derive(Clone)]
pub(super) struct SourceLink {
    pub(super) host: Arc<Host>,
    pub(super) controller: Arc<ControllerHandle>,
    pub(super) replicas: Arc<LocalReplicas>,
    /// For shards that come from a group that this node leads as well.
    pub(super) source: Arc<Source>,
    /// The source.
    pub(super) from: GroupId,
    /// Why this build could not decode a chunk from the source, once that has happened.
    pub(super) unreadable: Arc<OnceLock<String>>,
}

impl SourceLink {
    /// The map as this node knows it.
    pub(super) fn map(&self) -> Option<Arc<ClusterMap>> {
        self.controller.map().borrow().clone()
    }

    /// Sends a request to the source's leader; returns that node and its reply.
    ///
    /// # Errors
    /// Why no answer came within [`ASK_TIME`].
    pub(super) async fn ask_leader(&self, question: &Question) -> Result<(NodeId, Word), String> {
        let until = Instant::now() + ASK_TIME;
        let mut leader = self.leader();
        let mut why = "the source has no leader".to_owned();
        while Instant::now() < until {
            let Some((node, address)) = leader.take().or_else(|| self.leader()) else {
                sleep(PACE).await;
                continue;
            };
            let left = until.saturating_duration_since(Instant::now());
            let answer = self.ask(node, &address, question, left).await;
            match answer.map(|answer| proto::decode::<Word>(&answer)) {
                Ok(Ok(Word::NotLeader(next))) => {
                    leader = next.and_then(|next| Some((next, self.address_of(next)?)));
                    sleep(PACE / 4).await;
                }
                Ok(Ok(word)) => return Ok((node, word)),
                Ok(Err(malformed)) => return Err(malformed.to_string()),
                Err(error) => {
                    why = error.to_string();
                    sleep(PACE).await;
                }
            }
        }
        Err(why)
    }

    /// Fetches a chunk from any source node that knows the copy, `holder` first. `None` if the chunk is undecodable, or if
    /// no node knows the copy and no silent one returns within `patience`.
    pub(super) async fn piece(
        self,
        holder: Option<NodeId>,
        (copy, number, bytes_max): (ShardCopyId, u64, u32),
        patience: Duration,
    ) -> Option<Piece> {
        let question = Question::Next { copy, number, bytes_max };
        let until = Instant::now() + patience;
        loop {
            let mut unheard = false;
            for (node, address) in self.nodes(holder) {
                let answer = self.ask(node, &address, &question, PIECE_TIME).await;
                match said(node, answer) {
                    Said::Piece(piece) => return Some(piece),
                    Said::Ended => {}
                    Said::Unreadable(why) => {
                        tracing::warn!(%copy, number, %node, %why, "the source runs another build");
                        self.unreadable.get_or_init(|| why);
                        return None;
                    }
                    Said::Unheard(why) => {
                        tracing::debug!(%copy, number, %node, %why, "a source node sent no chunk");
                        unheard = true;
                    }
                }
            }
            if !unheard || Instant::now() >= until {
                return None;
            }
            sleep(PACE).await;
        }
    }

    /// Tells the node that serves a copy to end it. If this is lost, the copy times out.
    pub(super) async fn end_copy(&self, holder: NodeId, copy: ShardCopyId) {
        let Some(address) = self.address_of(holder) else { return };
        if let Err(error) = self.ask(holder, &address, &Question::End { copy }, ASK_TIME).await {
            tracing::debug!(%copy, %error, "cannot notify the source that a copy has ended");
        }
    }

    async fn ask(
        &self,
        node: NodeId,
        address: &str,
        question: &Question,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let body = Bytes::from(proto::encode(question));
        if node == self.host.node() {
            return Ok(self.source.serve(&body).await?);
        }
        self.host.call(node, address, MOVE_SERVICE, body, deadline).await
    }

    /// The source's nodes, those most likely to know a copy served by `holder` first.
    fn nodes(&self, holder: Option<NodeId>) -> Vec<(NodeId, String)> {
        let leader = self.leader().map(|(node, _)| node);
        let mut nodes: Vec<NodeId> = holder.into_iter().chain(leader).collect();
        if let Some(map) = self.map()
            && let Some(view) = map.groups.iter().find(|view| view.group == self.from)
        {
            nodes.extend(view.voters.keys().copied());
        }
        let mut known = BTreeSet::new();
        nodes.retain(|node| known.insert(*node));
        nodes.into_iter().filter_map(|node| Some((node, self.address_of(node)?))).collect()
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        Routes::peer_of(&*self.map()?, node)
    }

    /// The leader of the source, by its own replica here, or by the map.
    fn leader(&self) -> Option<(NodeId, String)> {
        let here = self.replicas.get(self.from).and_then(|replica| replica.group.leader());
        let leader = here.or_else(|| {
            let map = self.map()?;
            map.groups.iter().find(|view| view.group == self.from)?.leader
        })?;
        Some((leader, self.address_of(leader)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a chunk that this build can decode completely is passed on; a newer or corrupt one is never proposed.
    #[test]
    fn only_pieces_that_can_be_read_are_handed_on() {
        let answered = |bytes: &[u8]| {
            let word = Word::Piece { bytes: bytes.to_vec(), remaining: 1, frozen: None };
            said(NodeId(2), Ok(Bytes::from(proto::encode(&word))))
        };
        for good in [&b""[..], b"\x02", b"\x02\x00\x07", b"\x03\x0a\x05", b"\x04\x0a\x05"] {
            let said = answered(good);
            assert!(matches!(&said, Said::Piece(piece) if piece.bytes == good), "{said:?} of {good:?}");
        }
        for (bad, why) in [
            (&b"\x06\x00\x07"[..], "piece has format version 6, this build reads 2 to 5"),
            (b"\x02\xfa", ""),
            (b"\x02\x00", ""),
        ] {
            let said = answered(bad);
            assert!(matches!(&said, Said::Unreadable(told) if told.contains(why)), "{said:?} of {bad:?}");
        }
        let ended = Ok(Bytes::from(proto::encode(&Word::Ended)));
        assert!(matches!(said(NodeId(2), ended), Said::Ended));
        for unheard in [Ok(Bytes::from_static(b"\x02")), Err(CallError::MaybeDelivered("late".to_owned()))] {
            assert!(matches!(said(NodeId(2), unheard), Said::Unheard(_)));
        }
    }
}
