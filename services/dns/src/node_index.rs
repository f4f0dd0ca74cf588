//! The catalog's nodes by name, and nodes and services by address: what node and PTR queries look up.

use crate::endpoint::{AddressOrHostName, RegisteredEndpoint};
use crate::query_name::canonical_name;
use hickory_proto::rr::Name;
use serde_json::Value;
use service_registry_engine::RegistrySnapshot;
use std::collections::HashMap;
use std::net::IpAddr;

/// A node that was registered through Consul's catalog.
#[derive(Debug)]
pub(crate) struct CatalogNode {
    pub(crate) endpoint: RegisteredEndpoint,
    /// Its metadata as the texts of TXT records.
    pub(crate) texts: Vec<String>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct NodeLookupIndex {
    /// By the name in lower case.
    pub(crate) nodes: HashMap<String, CatalogNode>,
    /// The first node with an address, or else the first service.
    pub(crate) names: HashMap<IpAddr, Name>,
}

impl NodeLookupIndex {
    pub(crate) fn new(snapshot: &RegistrySnapshot) -> Self {
        let mut index = Self::default();
        for (name, machine) in &snapshot.machines {
            let address = machine.more.get("Address").and_then(Value::as_str);
            let Some(endpoint) =
                address.and_then(|address| RegisteredEndpoint::new(address, 0, &machine.more))
            else {
                continue;
            };
            index.add_name(&endpoint, name, "node");
            let meta = machine.more.get("Meta").and_then(Value::as_object).into_iter().flatten();
            let texts =
                meta.filter_map(|(key, value)| Some(format_txt_attribute(key, value.as_str()?))).collect();
            index.nodes.insert(name.to_ascii_lowercase(), CatalogNode { endpoint, texts });
        }
        for program in &snapshot.programs {
            if let Some(endpoint) = RegisteredEndpoint::from_instance(program) {
                index.add_name(&endpoint, &program.instance.service, "service");
            }
        }
        index
    }

    fn add_name(&mut self, endpoint: &RegisteredEndpoint, subject: &str, kind: &str) {
        if let AddressOrHostName::Address(address) = endpoint.target
            && !self.names.contains_key(&address)
        {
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
