//! The catalog's nodes by name, and nodes and services by address: what node and PTR queries look up.

use crate::endpoint::{AddressOrHostName, RegisteredEndpoint};
use crate::query_name::canonical_name;
use hickory_proto::rr::Name;
use serde_json::Value;
use service_registry_engine::RegistryCache;
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

/// A node that was registered through Consul's catalog.
#[derive(Debug)]
pub(crate) struct CatalogNode {
    pub(crate) endpoint: RegisteredEndpoint,
    name: String,
}

impl CatalogNode {
    /// Its metadata as the texts of TXT records.
    pub(crate) fn texts(&self, cache: &RegistryCache) -> Vec<String> {
        let machines = cache.snapshot_of([(None, self.name.clone())]).machines;
        let meta = machines.values().filter_map(|machine| machine.more.get("Meta")?.as_object()).flatten();
        meta.filter_map(|(key, value)| Some(format_txt_attribute(key, value.as_str()?))).collect()
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct NodeLookupIndex {
    /// By the name in lower case.
    pub(crate) nodes: HashMap<String, CatalogNode>,
    /// The first node with an address, or else the first service by name.
    pub(crate) names: HashMap<IpAddr, Name>,
}

impl NodeLookupIndex {
    pub(crate) fn new(cache: &RegistryCache) -> Self {
        let mut index = Self::default();
        cache.visit_machines(|name, fields| {
            let address = fields.get("Address").and_then(Value::as_str);
            if let Some(endpoint) = address.and_then(|address| RegisteredEndpoint::new(address, 0, fields)) {
                if let AddressOrHostName::Address(address) = endpoint.target {
                    index.add_name(address, &name, "node");
                }
                index.nodes.insert(name.to_ascii_lowercase(), CatalogNode { endpoint, name });
            }
        });
        let mut services = BTreeSet::new();
        for program in cache.iter_instances(None) {
            if let Some(endpoint) = RegisteredEndpoint::from_instance(&program)
                && let AddressOrHostName::Address(address) = endpoint.target
            {
                services.insert((program.instance.service, address));
            }
        }
        for (service, address) in services {
            index.add_name(address, &service, "service");
        }
        index
    }

    fn add_name(&mut self, address: IpAddr, subject: &str, kind: &str) {
        if !self.names.contains_key(&address) {
            self.names.extend(canonical_name(subject, kind).map(|name| (address, name)));
        }
    }
}

/// An attribute as RFC 1464 writes it. Consul serves the value alone if the key starts with `rfc1035-`.
fn format_txt_attribute(key: &str, value: &str) -> String {
    match key.to_ascii_lowercase().starts_with("rfc1035-") {
        true => value.to_owned(),
        false => format!("{}={}", key.replace('`', "``").replace('=', "`="), value.replace('`', "``")),
    }
}
