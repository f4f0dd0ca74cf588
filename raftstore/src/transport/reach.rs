//! Tracks which peers are reachable: logs once when one is lost and once when it is back, however many lanes it has, and
//! wakes the tasks that wait to retry.

use super::unwelcome::GreetError;
use crate::locks::lock;
use proto::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use tokio::sync::broadcast;

/// How many of a peer's rejections are remembered in order to log each once.
const TOLD_MAX: usize = 16;

/// The most unread notifications per subscriber; one that lags further retries after its own backoff.
const HEARD_MAX: usize = 256;

#[derive(Debug, Default)]
struct Peer {
    /// Whether it was ever reached.
    was_reached: bool,
    /// Whether it was logged as unreachable.
    is_lost: bool,
    /// Why it refused connections since it was reached last.
    refusals: BTreeSet<String>,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Reach {
    node: NodeId,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    heard: broadcast::Sender<NodeId>,
}

impl Reach {
    pub(crate) fn new(node: NodeId) -> Self {
        Self { node, peers: Mutex::default(), heard: broadcast::Sender::new(HEARD_MAX) }
    }

    /// Notifies subscribers that a peer has made or accepted a connection.
    pub(crate) fn hear(&self, peer: NodeId) {
        // An error says that no task waits for it.
        drop(self.heard.send(peer));
    }

    /// Subscribes to the peers that connect from now on.
    pub(crate) fn heard(&self) -> broadcast::Receiver<NodeId> {
        self.heard.subscribe()
    }

    /// Resolves once a connection with `peer` is made.
    pub(crate) async fn hears(&self, peer: NodeId) {
        let mut heard = self.heard();
        while !matches!(heard.recv().await, Ok(node) if node == peer) {}
    }

    /// A connection to a peer was made at `address`.
    pub(crate) fn connected(&self, peer: NodeId, address: &str) {
        let was_lost = {
            let mut peers = lock(&self.peers);
            let before = peers.insert(peer, Peer { was_reached: true, ..Peer::default() });
            before.is_some_and(|before| before.is_lost)
        };
        if was_lost {
            tracing::info!(node = %self.node, %peer, %address, "peer is reached");
        }
        self.hear(peer);
    }

    /// An attempt to connect to a peer at `address` has failed.
    pub(crate) fn failed(&self, peer: NodeId, address: &str, error: &GreetError) {
        let (node, is_news) = (self.node, self.is_news(peer, address, error));
        let was_reached = lock(&self.peers).get(&peer).is_some_and(|peer| peer.was_reached);
        match error {
            _ if !is_news => tracing::debug!(%node, %peer, %address, "peer is still not reached: {error}"),
            // Nodes are started one after another.
            GreetError::Unreached(_) if !was_reached => {
                tracing::info!(%node, %peer, %address, "peer is not reached yet: {error}");
            }
            GreetError::Unreached(_) | GreetError::Refused(_) | GreetError::ForClients => {
                tracing::warn!(%node, %peer, %address, "peer is unreachable: {error}");
            }
        }
    }

    /// Records a failure; returns whether it is new, that is, the peer's loss or this rejection was not known yet.
    fn is_news(&self, peer: NodeId, address: &str, error: &GreetError) -> bool {
        let mut peers = lock(&self.peers);
        let peer = peers.entry(peer).or_default();
        let is_first = !std::mem::replace(&mut peer.is_lost, true);
        match error {
            GreetError::Unreached(_) => is_first,
            GreetError::Refused(_) | GreetError::ForClients => {
                peer.refusals.len() < TOLD_MAX && peer.refusals.insert(format!("{address}: {error}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::Unwelcome;
    use std::time::Duration;
    use tokio::time::timeout;

    /// A task that waits for a node is woken by that one, and by no other.
    #[tokio::test(start_paused = true)]
    async fn a_node_wakes_those_who_wait_for_it() {
        let reach = Reach::new(NodeId(1));
        let woken = async {
            tokio::join!(reach.hears(NodeId(2)), async {
                tokio::task::yield_now().await;
                reach.hear(NodeId(3));
                reach.hear(NodeId(2));
            })
        };
        timeout(Duration::from_secs(1), woken).await.expect("n2 is heard from");
        assert!(timeout(Duration::from_secs(1), reach.hears(NodeId(2))).await.is_err(), "it is news once");
    }

    /// A peer is lost once, however many lanes and addresses say so, until it is reached; each refusal counts by itself.
    #[test]
    fn a_peer_is_lost_once() {
        let (reach, peer) = (Reach::new(NodeId(1)), NodeId(2));
        let unreached = GreetError::Unreached("refused".into());
        let refused = GreetError::Refused(Unwelcome::Node("no".into()));
        assert!(reach.is_news(peer, "a:1", &unreached));
        assert!(!reach.is_news(peer, "b:1", &GreetError::Unreached("timed out".into())));
        assert!(reach.is_news(peer, "b:1", &refused));
        assert!(!reach.is_news(peer, "b:1", &refused));
        reach.connected(peer, "a:1");
        assert!(reach.is_news(peer, "a:1", &unreached));
    }
}
