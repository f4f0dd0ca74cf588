//! Finds out which nodes a node waits for, and the likely mistakes in their configuration. It greets each peer address as the node
//! would, over the node's own TLS settings, and changes nothing. A waiting node and `doctor --machine` share it.

use crate::ownership::NEW_ID_ADVICE;
use futures_util::future::join_all;
use kvserver::{NodeConfig, fetch_configured_members};
use proto::NodeId;
use raftstore::{HandshakeError, Network, PeerAddressProbe};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The most addresses that one check probes beside the node's own.
const PEERS_MAX: usize = 64;

/// What a node reports in the text of `/readyz`. It displays as its phrase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnreadyCause {
    /// The phrase precedes each mistake.
    LikelyMistake,
    /// The node has never known its cluster. The phrase begins the description.
    NotFormed,
}

impl UnreadyCause {
    /// A mistake comes first, because it explains why the cluster has not formed.
    pub(crate) fn decode(description: &str) -> Option<Self> {
        if description.contains(Self::LikelyMistake.phrase()) {
            return Some(Self::LikelyMistake);
        }
        description.starts_with(Self::NotFormed.phrase()).then_some(Self::NotFormed)
    }

    pub(crate) fn phrase(self) -> &'static str {
        match self {
            Self::LikelyMistake => "likely mistake",
            Self::NotFormed => "the cluster has not formed",
        }
    }
}

impl fmt::Display for UnreadyCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.phrase())
    }
}

/// The node on whose behalf the peers are probed.
pub(crate) struct PeerProber {
    pub(crate) config: NodeConfig,
    pub(crate) network: Arc<dyn Network>,
}

/// The circumstances of one check.
#[derive(Clone, Copy)]
pub(crate) struct PeerCheckContext {
    /// Whether the node listens, and so should answer at its own address.
    pub(crate) is_running: bool,
    /// Whether it connects to other nodes with TLS.
    pub(crate) uses_tls: bool,
}

/// The result of probing one peer address.
#[derive(Debug)]
pub(crate) struct PeerProbeResult {
    /// The node that should be there; `None` for a seed of `join`.
    pub(crate) expected: Option<NodeId>,
    pub(crate) address: String,
    pub(crate) answer: Result<NodeId, HandshakeError>,
    /// The ids in its `members`, as long as it has not formed a cluster.
    pub(crate) members: Option<Vec<NodeId>>,
}

/// The result of one check.
#[derive(Debug, Default)]
pub(crate) struct PeerCheckFindings {
    /// The nodes that were not reached, each with address and reason.
    pub(crate) absent: Vec<String>,
    /// Each includes advice.
    pub(crate) mistakes: Vec<String>,
}

impl PeerProber {
    /// Probes the node's own address and the others': `peers` if it knows its cluster, otherwise those of `members` or `join`.
    pub(crate) async fn probe_peers(&self, peers: Option<BTreeMap<NodeId, String>>) -> Vec<PeerProbeResult> {
        let NodeConfig { cluster, node, members, join, transport, .. } = &self.config;
        let own = join.as_ref().map(|join| &join.address).or(members.get(node)).map(|own| own.peer.clone());
        let others: Vec<(Option<NodeId>, String)> = match (peers, join) {
            (Some(peers), _) => peers.into_iter().map(|(id, address)| (Some(id), address)).collect(),
            (None, Some(join)) => join
                .seeds
                .iter()
                .filter(|seed| Some(*seed) != own.as_ref())
                .map(|seed| (None, seed.clone()))
                .collect(),
            (None, None) => {
                let others = members.iter().filter(|(id, _)| *id != node);
                others.map(|(id, address)| (Some(*id), address.peer.clone())).collect()
            }
        };
        let probe = PeerAddressProbe::new(cluster, self.network.clone(), transport.clone());
        let targets = own.map(|own| (Some(*node), own)).into_iter().chain(others.into_iter().take(PEERS_MAX));
        let observations =
            join_all(targets.map(|(expected, address)| probe_peer(&probe, expected, address))).await;
        probe.shutdown().await;
        observations
    }

    /// Derives absent peers and likely mistakes from `observations`.
    pub(crate) fn diagnose_peers(
        &self,
        observations: &[PeerProbeResult],
        situation: PeerCheckContext,
    ) -> PeerCheckFindings {
        let mut diagnosis = PeerCheckFindings::default();
        for observation in observations {
            if observation.expected == Some(self.config.node) {
                diagnosis.mistakes.extend(self.find_own_mistake(observation, situation));
            } else {
                diagnosis.absent.extend(describe_absent_peer(observation));
                diagnosis.mistakes.extend(self.find_peer_mistake(observation, situation));
            }
        }
        diagnosis
    }

    /// Describes the mistake, if any, in the address at which peers dial this node.
    fn find_own_mistake(
        &self,
        PeerProbeResult { address, answer, .. }: &PeerProbeResult,
        situation: PeerCheckContext,
    ) -> Option<String> {
        let NodeConfig { node, peer_listen, .. } = &self.config;
        let setting = if self.config.join.is_some() { "peer_advertise" } else { "members" };
        let lacks = format!("{setting} does not have this node's address: it has {node} at {address}");
        match answer {
            Ok(found) if found != node => {
                Some(format!("{lacks}, but {found} answers there; correct node or {setting}"))
            }
            Ok(_) if !situation.is_running => Some(format!(
                "the same node id twice: another {node} already runs at {address}; give each node its own id in node \
                 ({NEW_ID_ADVICE})"
            )),
            Err(HandshakeError::ForClients) => Some(describe_http_port_mistake(address)),
            // The address is right, so unless TLS is the cause, the node was only slow or paused.
            Err(error @ HandshakeError::Unreached(_)) if situation.is_running && address == peer_listen => {
                describe_tls_mistake(address, error, situation)
            }
            Err(error) if situation.is_running => {
                Some(describe_tls_mistake(address, error, situation).unwrap_or_else(|| {
                    format!(
                        "{lacks}, but the node listens on {peer_listen} and is not reached there ({error})"
                    )
                }))
            }
            Ok(_) | Err(_) => None,
        }
    }

    fn find_peer_mistake(
        &self,
        observation: &PeerProbeResult,
        situation: PeerCheckContext,
    ) -> Option<String> {
        let (NodeConfig { node, members, peer_listen, .. }, address) = (&self.config, &observation.address);
        match (&observation.answer, observation.expected) {
            (Ok(found), Some(expected)) if *found != expected => {
                let mistake =
                    if members.contains_key(found) { "the same node id twice" } else { "a wrong node id" };
                Some(format!(
                    "{mistake}: the node at {address} calls itself {found}, but {expected} should be there; set node = {} on it, \
                     or correct members ({NEW_ID_ADVICE})",
                    expected.0
                ))
            }
            (Ok(found), None) if found == node => Some(format!(
                "the same node id twice: the seed at {address} is {node}, too; give this node another id in node \
                 ({NEW_ID_ADVICE})"
            )),
            (Ok(found), _) => {
                let theirs = observation.members.as_ref().filter(|_| !members.is_empty())?;
                (!members.keys().eq(theirs)).then(|| {
                    let (theirs, ours) = (format_node_ids(theirs.iter()), format_node_ids(members.keys()));
                    format!("members differ: {found} has {theirs}, and {node} has {ours}; use the same members on every node")
                })
            }
            (Err(_), Some(expected)) if address == peer_listen && !situation.is_running => Some(format!(
                "the same node id twice: this node is {node}, but listens on {address}, which members has for {expected}; set \
                 node = {} ({NEW_ID_ADVICE})",
                expected.0
            )),
            (Err(HandshakeError::ForClients), _) => Some(describe_http_port_mistake(address)),
            (Err(HandshakeError::Refused(why)), _) => {
                Some(format!("the node at {address} refuses this one: {why}"))
            }
            (Err(error), _) => describe_tls_mistake(address, error, situation),
        }
    }
}

impl PeerCheckFindings {
    /// `state`, followed by the nodes that are waited for and the mistakes.
    pub(crate) fn describe_with_state(&self, state: &str) -> String {
        let mut text = state.to_owned();
        if !self.absent.is_empty() {
            text += &format!("; waiting for {}", self.absent.join(", "));
        }
        self.mistakes
            .iter()
            .fold(text, |text, mistake| format!("{text}; {}: {mistake}", UnreadyCause::LikelyMistake))
    }
}

async fn probe_peer(probe: &PeerAddressProbe, expected: Option<NodeId>, address: String) -> PeerProbeResult {
    let answer = probe.identify_peer(&address).await;
    let members = match answer {
        // A probe has one connection for each id, which must lead to this address.
        Ok(found) if Some(found) == expected => fetch_configured_members(probe, found, &address).await,
        Ok(_) | Err(_) => None,
    };
    PeerProbeResult { expected, address, answer, members }
}

/// Names the node and why the probe failed; `None` if it succeeded.
fn describe_absent_peer(
    PeerProbeResult { expected, address, answer, .. }: &PeerProbeResult,
) -> Option<String> {
    let why = match answer {
        Ok(found) if expected.is_none_or(|expected| expected == *found) => return None,
        Ok(found) => format!("{found} answers there"),
        Err(error) => error.to_string(),
    };
    let name = expected.map_or_else(|| "the seed".to_owned(), |id| id.to_string());
    Some(format!("{name} at {address} ({why})"))
}

fn describe_http_port_mistake(address: &str) -> String {
    format!("{address} is an HTTP port: nodes reach each other at peer_listen, which is port 7201 by default")
}

/// What a failed handshake shows about TLS.
enum TlsMistake {
    PeerRequiresTls,
    PeerLacksTls,
    CertificateRefused,
}

impl TlsMistake {
    /// The transport keeps only the text of such errors, some of which come from rustls or the system.
    fn decode(error: &HandshakeError, uses_tls: bool) -> Option<Self> {
        let why = error.to_string();
        let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| why.contains(phrase));
        if !uses_tls {
            mentions(&["ended before it was welcome", "reset by peer"]).then_some(Self::PeerRequiresTls)
        } else if mentions(&["does not encrypt", "handshake eof"]) {
            Some(Self::PeerLacksTls)
        } else {
            mentions(&["certificate"]).then_some(Self::CertificateRefused)
        }
    }
}

fn describe_tls_mistake(
    address: &str,
    error: &HandshakeError,
    situation: PeerCheckContext,
) -> Option<String> {
    Some(match TlsMistake::decode(error, situation.uses_tls)? {
        TlsMistake::PeerRequiresTls => format!(
            "TLS on one side only: {address} closes connections without TLS; set the same tls.mode on every node"
        ),
        TlsMistake::PeerLacksTls => format!(
            "TLS on one side only: {address} does not answer with TLS; set the same tls.mode on every node"
        ),
        TlsMistake::CertificateRefused => format!(
            "a certificate is refused between this node and {address}: each must be valid, name its node's host, and be signed by \
             the CA in tls.authority, the same on every node"
        ),
    })
}

fn format_node_ids<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    nodes.map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftstore::{RaftMemberAddresses, SimulatedNetwork};

    /// The diagnosis by n1, in a cluster of three, of `answer` from the address of `expected`.
    fn describe(
        expected: u64,
        answer: Result<u64, HandshakeError>,
        members: &[u64],
        is_running: bool,
    ) -> String {
        describe_listening_on("0.0.0.0:1", (expected, answer), members, is_running)
    }

    fn describe_listening_on(
        peer_listen: &str,
        (expected, answer): (u64, Result<u64, HandshakeError>),
        members: &[u64],
        is_running: bool,
    ) -> String {
        let address = |id| RaftMemberAddresses { peer: format!("h{id}:1"), http: format!("h{id}:2") };
        let config =
            NodeConfig::founder("c", NodeId(1), (1..=3).map(|id| (NodeId(id), address(id))).collect());
        let config = NodeConfig { peer_listen: peer_listen.to_owned(), ..config };
        let check = PeerProber { config, network: SimulatedNetwork::new().host("h1") };
        let observation = PeerProbeResult {
            expected: Some(NodeId(expected)),
            address: address(expected).peer,
            answer: answer.map(NodeId),
            members: (!members.is_empty()).then(|| members.iter().copied().map(NodeId).collect()),
        };
        check
            .diagnose_peers(&[observation], PeerCheckContext { is_running, uses_tls: false })
            .describe_with_state("")
    }

    /// A node that is merely down counts as absent, not as a mistake; each mistake includes its address.
    #[test]
    fn mistakes_are_told_from_absence() {
        let down = || Err(HandshakeError::Unreached("refused".into()));
        assert_eq!(describe(2, down(), &[], true), "; waiting for n2 at h2:1 (refused)");
        for well in [
            describe(2, Ok(2), &[1, 2, 3], true),
            describe(1, Ok(1), &[], true),
            describe(1, down(), &[], false),
            describe_listening_on("h1:1", (1, down()), &[], true),
        ] {
            assert_eq!(well, "");
        }
        for (text, mistake) in [
            (describe(3, Ok(2), &[], true), "the same node id twice: the node at h3:1 calls itself n2"),
            (describe(1, Ok(1), &[], false), "the same node id twice: another n1 already runs at h1:1"),
            (describe(1, down(), &[], true), "members does not have this node's address: it has n1 at h1:1"),
            (describe(1, Ok(2), &[], false), "members does not have this node's address"),
            (describe(2, Ok(2), &[1, 2], true), "members differ: n2 has n1, n2, and n1 has n1, n2, n3"),
            (describe(2, Err(HandshakeError::ForClients), &[], true), "h2:1 is an HTTP port"),
        ] {
            assert!(text.contains(&format!("{}: {mistake}", UnreadyCause::LikelyMistake)), "{text}");
            assert_eq!(text.contains(NEW_ID_ADVICE), mistake.contains("id twice"), "{text}");
        }
    }
}
