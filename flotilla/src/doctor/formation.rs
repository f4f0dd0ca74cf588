//! Why a cluster does not form: by what its nodes report at `/readyz`, which needs no token, or by probing the peers of a
//! configuration from this machine.

use super::finding::Finding;
use crate::config::Config;
use crate::peer_check::{LIKELY_MISTAKE, NOT_FORMED, PeerCheck, Situation};
use crate::secured::Secured;
use proto::{NodeId, split_address};
use raftstore::{SledDisk, TcpNetwork};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::sync::Arc;
use tls::{Audience, Tls};

const CHECK: &str = "members";

const START_ALL: &str = "a new cluster forms once all its members run at the same time, each with its own node id and the same \
                         members, and reach each other's peer_listen";

/// What the peers of this machine's node show.
#[derive(Default)]
pub(super) struct PeerFindings {
    pub(super) findings: Vec<Finding>,
    /// Whether the node runs and answers at its peer address.
    pub(super) is_running: bool,
}

/// The findings among the reasons for which nodes are not ready, given by their HTTP addresses.
pub(super) fn of_cluster(unready: &[(String, String)]) -> Vec<Finding> {
    let finding = |(address, why): &(String, String)| {
        let advice = match (why.contains(LIKELY_MISTAKE), why.starts_with(NOT_FORMED)) {
            (true, _) => {
                "correct the configuration as described, and restart the node whose configuration changed"
            }
            (false, true) => START_ALL,
            (false, false) => return None,
        };
        Some(Finding::bad(CHECK, format!("{address}: {why}"), advice))
    };
    unready.iter().filter_map(finding).collect()
}

/// Probes the addresses in `members` or `join` as the node of `config` would; nothing for a node that is alone.
pub(super) async fn of_machine(config: &Config) -> PeerFindings {
    let is_alone = config.members.0.len() <= 1 && config.join.0.is_empty();
    // The check of the certificates reports files that cannot be used.
    let (false, Ok(tls)) = (is_alone, Tls::new(config.tls.mode, config.tls.settings())) else {
        return PeerFindings::default();
    };
    let (node, uses_tls) = (NodeId(config.node), config.tls.mode.connects_securely());
    let network = Secured { tcp: TcpNetwork::default(), tls: Arc::new(tls), audience: Audience::Nodes };
    let check = PeerCheck { config: config.into(), network: Arc::new(network) };
    let is_listening =
        TcpListener::bind(&config.peer_listen).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    let observations = check.observe(None).await;
    let diagnosis = check.diagnose(&observations, Situation { is_running: is_listening, uses_tls });
    let own =
        observations.iter().find(|own| own.expected == Some(node) && own.answer == Ok(node) && is_listening);
    // Once a node knows its cluster, its `members` may be out of date without harm.
    let may_have_formed = match own {
        Some(own) => own.members.is_none(),
        None => !is_listening && SledDisk::was_used(&config.data),
    };
    let level = if may_have_formed { Finding::warning } else { Finding::bad };
    let mut findings: Vec<Finding> = Vec::new();
    for mistake in &diagnosis.mistakes {
        findings.push(level(
            CHECK,
            format!("{LIKELY_MISTAKE}: {mistake}"),
            "correct the configuration as described",
        ));
    }
    findings.extend(foreign_address(config).filter(|_| own.is_none()));
    let absent = diagnosis.absent.join(", ");
    if is_listening && !may_have_formed && !absent.is_empty() {
        findings.push(Finding::bad(CHECK, format!("{NOT_FORMED}; waiting for {absent}"), START_ALL));
    } else if findings.is_empty() {
        let saw = if absent.is_empty() {
            "all other nodes answer".to_owned()
        } else {
            format!("not running: {absent}")
        };
        findings.push(Finding::ok(CHECK, saw));
    }
    PeerFindings { findings, is_running: own.is_some() }
}

/// A finding if `members` has this node at a host that this machine is not.
fn foreign_address(config: &Config) -> Option<Finding> {
    let is_local =
        |address: &str| split_address(address).is_some_and(|(host, _)| TcpListener::bind((host, 0)).is_ok());
    let node = NodeId(config.node);
    let own = config.members.0.get(&node).filter(|own| !is_local(&own.peer))?;
    let saw = format!(
        "members does not have this node's address: it has {node} at {}, which is not this machine",
        own.peer
    );
    Some(match config.members.0.iter().find(|(_, address)| is_local(&address.peer)) {
        Some((other, _)) => {
            let advice = format!(
                "members has {other} on this machine: set node = {}, or two nodes have the same id",
                other.0
            );
            Finding::bad(CHECK, saw, advice)
        }
        None => {
            Finding::warning(CHECK, saw, "correct members, unless that address is forwarded to this machine")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::super::finding::Level;
    use super::*;

    /// A node that members has on another machine is found before its start, with the id that fits this machine.
    #[test]
    fn the_own_address_must_be_local() {
        let members = "1=192.0.2.1:1/192.0.2.1:2,2=127.0.0.1:1/127.0.0.1:2".parse().expect("members");
        let config = Config { members, ..Config::default() };
        let found = foreign_address(&config).expect("n1 is elsewhere");
        assert!(found.level == Level::Bad && found.advice.is_some_and(|advice| advice.contains("node = 2")));
        assert_eq!(foreign_address(&Config { node: 2, ..config }), None);
    }
}
