//! Where clients reach each service. Only a node knows its own listeners, so a survey asks all of them.

use client::{Error, NodeId};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::Host;
use std::collections::BTreeMap;
use std::time::Duration;

/// Less than a client's attempt timeout, so that one silent node does not make all others seem silent.
const NODE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// What an address serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum EndpointKind {
    /// The node's API.
    Http,
    /// The Redis protocol.
    Redis,
    /// The S3 API.
    S3,
    /// The Kafka protocol.
    Kafka,
    /// The API of a node that takes logs.
    Logs,
    /// The API of a node that takes metrics.
    Metrics,
}

/// One service on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceAddress {
    /// What it serves.
    pub kind: EndpointKind,
    /// The node's id.
    pub node: u64,
    /// The advertised `host:port`.
    pub address: String,
    /// Whether clients must use TLS.
    pub uses_tls: bool,
}

impl ServiceAddress {
    pub(crate) fn url(&self) -> String {
        format!("{}://{}", if self.uses_tls { "https" } else { "http" }, self.address)
    }
}

/// Each node's last answer.
#[derive(Default)]
struct ServiceAddressCache(Mutex<BTreeMap<NodeId, Vec<ServiceAddress>>>);

/// The addresses of all nodes, and the ids of those that did not answer. Their last known addresses come last.
pub async fn survey_addresses(host: &Host) -> Result<(Vec<ServiceAddress>, Vec<u64>), Error> {
    let nodes = host.nodes().await?;
    let survey =
        host.survey_given_nodes::<Vec<ServiceAddress>>(nodes, "/v1/services/addresses", NODE_TIMEOUT).await;
    let silent = Vec::from_iter(survey.failures.iter().map(|(node, _)| node.id.0));
    let cache = host.shared::<ServiceAddressCache>();
    let mut cache = cache.0.lock();
    cache.retain(|id, _| silent.contains(&id.0));
    let mut addresses = Vec::new();
    for (node, reply) in survey.replies {
        addresses.extend_from_slice(&reply);
        cache.insert(node.id, reply);
    }
    addresses.extend(silent.iter().filter_map(|id| cache.get(&NodeId(*id))).flatten().cloned());
    Ok((addresses, silent))
}

/// The address of `service` on its node, which advertises `http`; `None` if no variable names that service.
pub(crate) fn local_address(service: &Host, http: &str) -> Option<ServiceAddress> {
    let (kind, listener) = match service.name() {
        "logs" => return Some(api_address(EndpointKind::Logs, service, http)),
        "metrics" => return Some(api_address(EndpointKind::Metrics, service, http)),
        "redis" => (EndpointKind::Redis, "redis"),
        "kafka" => (EndpointKind::Kafka, "kafka"),
        // Beside `https`, the listener `http` may only redirect.
        "s3" => (EndpointKind::S3, if service.names_door("https") { "https" } else { "http" }),
        _ => return None,
    };
    let endpoint = service.endpoint(Some(service.name()), service.door_address(listener)?, http)?;
    let advertised = service.custom_setting_text("advertise").and_then(|text| advertised_for(listener, text));
    let address = advertised.map_or_else(|| endpoint.address(), str::to_owned);
    Some(ServiceAddress { kind, node: service.node().0, address, uses_tls: endpoint.uses_tls })
}

pub(crate) fn api_address(kind: EndpointKind, host: &Host, http: &str) -> ServiceAddress {
    ServiceAddress { kind, node: host.node().0, address: http.to_owned(), uses_tls: host.is_secure() }
}

/// The main listener's entry in a list of `[listener=]host:port`.
fn advertised_for<'a>(listener: &str, setting: &'a str) -> Option<&'a str> {
    setting.split(',').find_map(|part| {
        let (name, address) = part.split_once('=').unwrap_or(("", part));
        (["", listener].contains(&name.trim()) && !address.trim().is_empty()).then(|| address.trim())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the main listener's advertised address counts.
    #[test]
    fn other_listeners_are_not_advertised() {
        for (setting, expected) in [
            ("", None),
            ("external=a:1", None),
            ("external=a:1, b:2", Some("b:2")),
            ("kafka=c:3", Some("c:3")),
        ] {
            assert_eq!(advertised_for("kafka", setting), expected);
        }
    }
}
