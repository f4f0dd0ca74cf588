//! Diagnoses why a cluster does not form, from its nodes' `/readyz`, which needs no token, or by probing the peers of a
//! configuration from this machine.

use crate::ownership::NEW_ID_ADVICE;
use crate::server::config::Config;
use crate::server::peer_check::{PeerCheckContext, PeerProber, UnreadyCause};
use crate::server::tls_network::TlsNetwork;
use cluster_doctor::{DoctorFinding, FindingSeverity, RepairPage};
use proto::{NodeId, split_address};
use raftstore::{SledDisk, TcpNetwork};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::sync::Arc;
use tls::{Tls, TlsListenerAudience};

const CHECK: &str = "members";

const START_ALL: &str = "if the nodes should have data, mount their volumes. For a new cluster, start all its members, each with its \
                         own node id and the same members, and run `flotilla cluster create`";

/// The results of probing the local node's peers.
#[derive(Default)]
pub(super) struct PeerProbeFindings {
    pub(super) findings: Vec<DoctorFinding>,
    /// Whether the node runs and answers at its peer address.
    pub(super) is_running: bool,
    pub(super) own_address: OwnAddressValidity,
}

/// Whether other checks can rely on the address that `members` has for this node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum OwnAddressValidity {
    #[default]
    Plausible,
    /// A bad finding reports the address, and other checks omit its consequences.
    Wrong,
}

/// Extracts findings from the nodes' reasons for not being ready, which are keyed by HTTP address.
pub(super) fn unready_node_findings(unready: &[(String, String)]) -> Vec<DoctorFinding> {
    let finding = |(address, why): &(String, String)| {
        let advice = match UnreadyCause::decode(why)? {
            UnreadyCause::LikelyMistake => {
                "correct the configuration as described, and restart the node whose configuration changed"
            }
            UnreadyCause::NotFormed => START_ALL,
        };
        Some(DoctorFinding::new_bad(
            CHECK,
            format!("{address}: {why}"),
            advice,
            RepairPage::CLUSTER_NOT_FORMING,
        ))
    };
    unready.iter().filter_map(finding).collect()
}

/// Probes the addresses in `members` or `join` as the node of `config` would; nothing for a node that is alone.
pub(super) async fn probe_peers(config: &Config) -> PeerProbeFindings {
    let is_alone = config.members.0.len() <= 1 && config.join.is_empty();
    // The check of the certificates reports files that cannot be used.
    let (false, Ok(tls)) = (is_alone, Tls::new(config.tls.mode, config.tls.to_tls_settings())) else {
        return PeerProbeFindings::default();
    };
    let (node, uses_tls) = (NodeId(config.node), config.tls.mode.connects_securely());
    let own_peer = config.own_advertised_address().peer;
    let is_certified = !uses_tls || tls.unnamed(split_address(&own_peer).map(|(host, _)| host)).is_empty();
    let network = TlsNetwork {
        tcp: Arc::new(TcpNetwork::default()),
        tls: Arc::new(tls),
        audience: TlsListenerAudience::Nodes,
        refusals: None,
    };
    let check = PeerProber { config: config.into(), network: Arc::new(network) };
    let is_listening =
        TcpListener::bind(&config.peer_listen).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    let observations = check.probe_peers(None).await;
    let diagnosis =
        check.diagnose_peers(&observations, PeerCheckContext { is_running: is_listening, uses_tls });
    let own =
        observations.iter().find(|own| own.expected == Some(node) && own.answer == Ok(node) && is_listening);
    // Once a node knows its cluster, its `members` may be out of date without harm.
    let may_have_formed = match own {
        Some(own) => own.members.is_none(),
        None => !is_listening && SledDisk::was_used(&config.data),
    };
    let level = if may_have_formed { DoctorFinding::new_warning } else { DoctorFinding::new_bad };
    // An answer at a foreign address shows that it is forwarded, unless this is another member's machine: then the id is used twice.
    let foreign = check_address_is_local(config, is_certified)
        .filter(|foreign| own.is_none() || foreign.level == FindingSeverity::Bad);
    let port = |address: &str| split_address(address).map(|(_, port)| port);
    let has_other_port = is_listening && own.is_none() && port(&own_peer) != port(&config.peer_listen);
    let is_suspect = foreign.is_some() || has_other_port;
    let mut findings: Vec<DoctorFinding> = foreign.into_iter().collect();
    for mistake in &diagnosis.mistakes {
        findings.push(level(
            CHECK,
            format!("{}: {mistake}", UnreadyCause::LikelyMistake),
            "correct the configuration as described",
            RepairPage::CLUSTER_NOT_FORMING,
        ));
    }
    let is_wrong = is_suspect && findings.iter().any(|finding| finding.level == FindingSeverity::Bad);
    let own_address = if is_wrong { OwnAddressValidity::Wrong } else { OwnAddressValidity::Plausible };
    let absent = diagnosis.absent.join(", ");
    if is_listening && !may_have_formed && !absent.is_empty() {
        findings.push(DoctorFinding::new_bad(
            CHECK,
            format!("{}; waiting for {absent}", UnreadyCause::NotFormed),
            START_ALL,
            RepairPage::CLUSTER_NOT_FORMING,
        ));
    } else if findings.is_empty() {
        let saw = if absent.is_empty() {
            "all other nodes answer".to_owned()
        } else {
            format!("not running: {absent}")
        };
        findings.push(DoctorFinding::ok(CHECK, saw));
    }
    PeerProbeFindings { findings, is_running: own.is_some() && !is_wrong, own_address }
}

/// A finding if `members` lists this node at another machine's host. `is_certified` is false if the node's certificate
/// lacks that host, so that forwarding it to this machine would not help.
fn check_address_is_local(config: &Config, is_certified: bool) -> Option<DoctorFinding> {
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
                "members has {other} on this machine: set node = {}, or two nodes have the same id ({NEW_ID_ADVICE})",
                other.0
            );
            DoctorFinding::new_bad(CHECK, saw, advice, RepairPage::CLUSTER_NOT_FORMING)
        }
        None if !is_certified => DoctorFinding::new_bad(
            CHECK,
            saw,
            "correct members; the node's certificate does not name that host either",
            RepairPage::CLUSTER_NOT_FORMING,
        ),
        None => DoctorFinding::new_warning(
            CHECK,
            saw,
            "correct members, unless that address is forwarded to this machine",
            RepairPage::CLUSTER_NOT_FORMING,
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If `members` lists the node on another machine, the check reports it before the start and suggests this machine's id.
    #[test]
    fn the_own_address_must_be_local() {
        let members = "1=192.0.2.1:1/192.0.2.1:2,2=127.0.0.1:1/127.0.0.1:2".parse().expect("members");
        let config = Config { members, ..Config::default() };
        let found = check_address_is_local(&config, true).expect("n1 is elsewhere");
        assert!(
            found.level == FindingSeverity::Bad
                && found.advice.is_some_and(|advice| advice.contains("node = 2"))
        );
        assert_eq!(check_address_is_local(&Config { node: 2, ..config }, true), None);
    }

    /// An address that belongs to no member's machine may be forwarded to this one, unless the certificate lacks it too.
    #[test]
    fn a_forwarded_address_needs_the_certificate() {
        let config =
            Config { members: "1=192.0.2.1:1/192.0.2.1:2".parse().expect("members"), ..Config::default() };
        let level =
            |is_certified| check_address_is_local(&config, is_certified).expect("n1 is elsewhere").level;
        assert_eq!((level(true), level(false)), (FindingSeverity::Warning, FindingSeverity::Bad));
    }
}
