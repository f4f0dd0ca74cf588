//! The records that answer a query.

use crate::endpoint::{AddressOrHostName, RegisteredEndpoint};
use crate::query_name::{ParsedQueryName, canonical_name, encode_address_name, zone_apex};
use crate::zone::ZoneRegistryCache;
use hickory_proto::rr::rdata::{A, AAAA, CNAME, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use service_registry_engine::{HealthStatus, InstanceWithHealth};
use std::collections::HashSet;
use std::net::IpAddr;

/// Answers must not be cached, because they can change at any time.
pub(crate) const TTL: u32 = 0;

/// All instances have the same SRV priority.
const PRIORITY: u16 = 1;

/// The zone's times, in seconds, for secondary servers; there are none.
const REFRESH: i32 = 3_600;
const RETRY: i32 = 600;
const EXPIRE: i32 = 86_400;

/// The node that stands for the cluster, and the service under which Consul lists its servers.
const CLUSTER_NODE: &str = "flotilla";
const SERVERS_SERVICE: &str = "consul";

/// No more records of these kinds fit into a message of 64 KiB.
const ADDRESS_RECORDS_MAX: usize = 4_096;
const SRV_RECORDS_MAX: usize = 1_024;

/// An answer follows at most this many aliases within the domain.
const ALIASES_MAX: usize = 3;

/// The longest string in a TXT record, in bytes.
const TEXT_BYTES_MAX: usize = 255;

/// The answer and additional sections of a response.
#[derive(Debug, Default)]
pub(crate) struct ResponseRecords {
    pub(crate) answers: Vec<Record>,
    /// The additional section: the addresses of the names in `answers`.
    pub(crate) additionals: Vec<Record>,
}

/// Finds the records for one query.
#[derive(Clone, Copy)]
pub(crate) struct RecordResolver<'a> {
    zone: &'a ZoneRegistryCache,
    /// The round-robin offset of the first instance. It spreads the clients that use only the first record.
    rotation: usize,
    aliases_left: usize,
}

impl<'a> RecordResolver<'a> {
    pub(crate) fn new(zone: &'a ZoneRegistryCache, turn: usize) -> Self {
        Self { zone, rotation: turn, aliases_left: ALIASES_MAX }
    }

    /// `None` if the name does not exist.
    pub(crate) fn resolve_records(self, name: &Name, kind: RecordType) -> Option<ResponseRecords> {
        let answers = match ParsedQueryName::parse(name, kind) {
            ParsedQueryName::OutOfZone | ParsedQueryName::NonExistent => return None,
            ParsedQueryName::EmptyNonTerminal => Vec::new(),
            ParsedQueryName::Apex => return Some(self.apex_records(name, kind)),
            ParsedQueryName::Address(address) => Vec::from_iter(address_record(name, kind, address)),
            ParsedQueryName::Reverse(address) => {
                let pointer = new_record(name, RData::PTR(PTR(self.reverse_lookup(address)?)));
                Vec::from_iter(matches!(kind, RecordType::PTR | RecordType::ANY).then_some(pointer))
            }
            ParsedQueryName::Node(node) => self.node_records(name, kind, &node)?,
            ParsedQueryName::Service { service, tag, has_datacenter } => {
                let endpoints = self.healthy_endpoints(name, &service, tag.as_deref());
                match kind {
                    _ if endpoints.is_empty() => return None,
                    RecordType::SRV => return Some(self.srv_records(name, &endpoints, has_datacenter)),
                    _ => self.address_records(name, kind, &endpoints),
                }
            }
        };
        Some(ResponseRecords { answers, additionals: Vec::new() })
    }

    fn apex_records(self, name: &Name, kind: RecordType) -> ResponseRecords {
        let mut records = ResponseRecords::default();
        if matches!(kind, RecordType::SOA | RecordType::ANY) {
            records.answers.push(soa_record());
        }
        if matches!(kind, RecordType::NS | RecordType::ANY) {
            let server = cluster_node_name();
            records.additionals = self.resolve_target(&server, RecordType::ANY);
            records.answers.push(new_record(name, RData::NS(NS(server))));
        }
        records
    }

    fn reverse_lookup(self, address: IpAddr) -> Option<Name> {
        let is_server = self
            .zone
            .server_endpoints()
            .iter()
            .any(|server| server.target == AddressOrHostName::Address(address));
        if is_server {
            Some(cluster_node_name())
        } else {
            self.zone.node_index().names.get(&address).cloned()
        }
    }

    fn node_records(self, name: &Name, kind: RecordType, node: &str) -> Option<Vec<Record>> {
        if node == CLUSTER_NODE {
            return Some(self.address_records(name, kind, &self.zone.server_endpoints()));
        }
        let index = self.zone.node_index();
        let node = index.nodes.get(node)?;
        let mut answers = self.address_records(name, kind, std::slice::from_ref(&node.endpoint));
        if matches!(kind, RecordType::TXT | RecordType::ANY) {
            // A text that is empty or too long for a record is left out.
            let texts = node.texts(&self.zone.catalogue).into_iter().filter(|text| !text.is_empty());
            let texts = texts.filter_map(|text| TXT::try_new(text.as_bytes().chunks(TEXT_BYTES_MAX)).ok());
            answers.extend(texts.map(|text| new_record(name, RData::TXT(text))));
        }
        Some(answers)
    }

    /// The instances of a service that have the tag and are not critical.
    fn healthy_endpoints(self, name: &Name, service: &str, tag: Option<&str>) -> Vec<RegisteredEndpoint> {
        let mut programs = self.zone.service_instances(service).peekable();
        if programs.peek().is_none() && service == SERVERS_SERVICE && tag.is_none() {
            return self.zone.server_endpoints();
        }
        let has_tag = |program: &InstanceWithHealth| {
            let tags = &program.instance.registration.tags;
            tag.is_none_or(|tag| tags.iter().any(|known| known.eq_ignore_ascii_case(tag)))
        };
        // `_udp` is a tag to Consul, and a protocol to RFC 2782: it selects all instances if none has that tag.
        let selects_all = tag == Some("udp")
            && name.iter().any(|label| label.eq_ignore_ascii_case(b"_udp"))
            && !self.zone.service_instances(service).any(|program| has_tag(&program));
        programs
            .filter(|program| program.health != HealthStatus::Critical && (selects_all || has_tag(program)))
            .filter_map(|program| instance_endpoint(&program, name))
            .collect()
    }

    fn srv_records(
        self,
        name: &Name,
        endpoints: &[RegisteredEndpoint],
        has_datacenter: bool,
    ) -> ResponseRecords {
        let (mut records, mut seen, mut resolved) =
            (ResponseRecords::default(), HashSet::new(), HashSet::new());
        let distinct = endpoints.iter().filter(|endpoint| seen.insert((&endpoint.target, endpoint.port)));
        for RegisteredEndpoint { target, port, weight, .. } in
            self.take_rotated(distinct.collect(), SRV_RECORDS_MAX)
        {
            let host = match target {
                AddressOrHostName::Name(host) => host.clone(),
                AddressOrHostName::Address(address) => encode_address_name(*address, has_datacenter),
            };
            if resolved.insert(target) {
                records.additionals.extend(self.resolve_target(&host, RecordType::ANY));
            }
            records.answers.push(new_record(name, RData::SRV(SRV::new(PRIORITY, *weight, *port, host))));
        }
        records
    }

    /// The addresses of that type or, if there are none, an alias for one of the host names: a name can have only one.
    fn address_records(self, name: &Name, kind: RecordType, endpoints: &[RegisteredEndpoint]) -> Vec<Record> {
        let (mut seen, mut records, mut hosts) = (HashSet::new(), Vec::new(), Vec::new());
        for target in
            endpoints.iter().map(|endpoint| endpoint.target_for(kind)).filter(|target| seen.insert(*target))
        {
            match target {
                AddressOrHostName::Address(address) => records.extend(address_record(name, kind, *address)),
                AddressOrHostName::Name(host) => hosts.push(host),
            }
        }
        match self.take_rotated(hosts, 1).pop() {
            Some(host) if records.is_empty() => {
                let alias = new_record(name, RData::CNAME(CNAME(host.clone())));
                [alias].into_iter().chain(self.resolve_target(host, kind)).collect()
            }
            _ => self.take_rotated(records, ADDRESS_RECORDS_MAX),
        }
    }

    /// The records of a name that an answer points to. Names in other domains are left to the client's resolver.
    fn resolve_target(self, host: &Name, kind: RecordType) -> Vec<Record> {
        let next = self.aliases_left.checked_sub(1).map(|aliases_left| Self { aliases_left, ..self });
        next.and_then(|next| next.resolve_records(host, kind)).unwrap_or_default().answers
    }

    /// At most `count_max` items, rotated by the round-robin offset.
    fn take_rotated<T>(self, mut items: Vec<T>, count_max: usize) -> Vec<T> {
        let first = self.rotation % items.len().max(1);
        items.rotate_left(first);
        items.truncate(count_max);
        items
    }
}

/// The SOA record. In a negative answer it says how long that may be cached: not at all.
pub(crate) fn soa_record() -> Record {
    let below = |label: &str| zone_apex().prepend_label(label).expect("a short name");
    new_record(
        &zone_apex(),
        RData::SOA(SOA::new(below("ns"), below("hostmaster"), 1, REFRESH, RETRY, EXPIRE, TTL)),
    )
}

/// An instance whose address is the queried name resolves to its node's address, as in Consul.
fn instance_endpoint(program: &InstanceWithHealth, name: &Name) -> Option<RegisteredEndpoint> {
    let mut endpoint = RegisteredEndpoint::from_instance(program)?;
    if matches!(&endpoint.target, AddressOrHostName::Name(host) if host == name) {
        let node = program.more.get("Node").and_then(|node| node.as_str()).unwrap_or(CLUSTER_NODE);
        endpoint.target = AddressOrHostName::Name(canonical_name(node, "node")?);
    }
    Some(endpoint)
}

fn cluster_node_name() -> Name {
    canonical_name(CLUSTER_NODE, "node").expect("a word is a label")
}

fn address_record(name: &Name, kind: RecordType, address: IpAddr) -> Option<Record> {
    match (address, kind) {
        (IpAddr::V4(address), RecordType::A | RecordType::ANY) => {
            Some(new_record(name, RData::A(A(address))))
        }
        (IpAddr::V6(address), RecordType::AAAA | RecordType::ANY) => {
            Some(new_record(name, RData::AAAA(AAAA(address))))
        }
        _ => None,
    }
}

fn new_record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL, data)
}
