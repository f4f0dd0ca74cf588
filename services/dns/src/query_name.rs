//! Parses query names by the grammar of Consul's DNS interface: `<subject>.<kind>[.<locality>].consul`.

use hickory_proto::rr::{Name, RecordType};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The domain that the server is authoritative for.
const DOMAIN: &str = "consul";

/// The only datacenter.
const DATACENTER: &str = "dc1";

/// The labels that say what kind of lookup a name is. The last four need a service mesh or prepared queries, so no such name exists.
const KINDS: [&str; 7] = ["service", "node", "addr", "connect", "virtual", "ingress", "query"];

/// The lookup that a query name denotes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParsedQueryName {
    /// `[tag.]web.service.consul`, or `_web._tag.service.consul` as RFC 2782 has it.
    Service { service: String, tag: Option<String>, has_datacenter: bool },
    /// `db-1.node.consul`.
    Node(String),
    /// `0a000007.addr.consul`: a hex-encoded address, the target of SRV records.
    Address(IpAddr),
    /// `7.0.0.10.in-addr.arpa`, or a name below `ip6.arpa`.
    Reverse(IpAddr),
    /// The domain itself.
    Apex,
    /// An empty non-terminal. Resolvers that minimise their queries stop if it does not exist (RFC 8020).
    EmptyNonTerminal,
    /// A name that cannot exist.
    NonExistent,
    /// A name outside of the domain.
    OutOfZone,
}

impl ParsedQueryName {
    /// Case does not matter in names: services, tags and nodes are returned in lower case.
    pub(crate) fn parse(name: &Name, kind: RecordType) -> Self {
        let labels: Vec<String> =
            name.iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect();
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let below = match labels.as_slice() {
            [DOMAIN] => return Self::Apex,
            [below @ .., DOMAIN] => below,
            [_, _, _, _, "in-addr", "arpa"] => return Self::parse_reverse(name),
            [nibbles @ .., "ip6", "arpa"] if nibbles.len() == 32 => return Self::parse_reverse(name),
            _ => return Self::OutOfZone,
        };
        // In an SRV query of the RFC 2782 form the label `service` is optional.
        let ends_subject = |label: &str| kind == RecordType::SRV && label.starts_with('_');
        match below.iter().rposition(|label| KINDS.contains(label) || ends_subject(label)) {
            Some(at) if ends_subject(below[at]) => {
                Self::from_labels(&below[..=at], "service", &below[at + 1..])
            }
            Some(at) => Self::from_labels(&below[..at], below[at], &below[at + 1..]),
            None if is_local_datacenter(below)
                || matches!(below, ["dc" | "ap" | "ns", ..] if is_local_datacenter(&below[1..])) =>
            {
                Self::EmptyNonTerminal
            }
            None => Self::NonExistent,
        }
    }

    fn from_labels(subject: &[&str], kind: &str, locality: &[&str]) -> Self {
        match (subject, kind) {
            ([digits], "addr") => parse_hex_address(digits).map_or(Self::NonExistent, Self::Address),
            _ if !is_local_datacenter(locality) => Self::NonExistent,
            ([], "service" | "node" | "addr") => Self::EmptyNonTerminal,
            (_, "node") => Self::Node(subject.join(".")),
            ([tags @ .., last], "service") => {
                let (service, tag) = match (tags, last.strip_prefix('_')) {
                    ([name], Some(tag)) if name.starts_with('_') => {
                        (&name[1..], Some(tag.to_owned()).filter(|tag| tag != "tcp"))
                    }
                    _ => (*last, Some(tags.join("."))),
                };
                let (tag, has_datacenter) =
                    (tag.filter(|tag| !tag.is_empty()), locality.contains(&DATACENTER));
                Self::Service { service: service.to_owned(), tag, has_datacenter }
            }
            _ => Self::NonExistent,
        }
    }

    fn parse_reverse(name: &Name) -> Self {
        name.parse_arpa_name().map_or(Self::OutOfZone, |network| Self::Reverse(network.addr()))
    }
}

/// Whether the labels after the kind mean this cluster: none, `dc1`, or pairs as in `default.ns.default.ap.dc1.dc`.
fn is_local_datacenter(locality: &[&str]) -> bool {
    match locality {
        [] | [DATACENTER] => true,
        [DATACENTER, "dc", rest @ ..] | ["default", "ns" | "ap", rest @ ..] => is_local_datacenter(rest),
        _ => false,
    }
}

/// The name that encodes an address. It has the datacenter if the query had it: a resolver may forward only that subdomain.
pub(crate) fn encode_address_name(address: IpAddr, has_datacenter: bool) -> Name {
    let digits = match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    };
    let labels = [&digits, "addr"].into_iter().chain(has_datacenter.then_some(DATACENTER)).chain([DOMAIN]);
    Name::from_labels(labels.map(str::as_bytes)).expect("digits are a label")
}

/// `<subject>.<kind>.dc1.consul`; `None` if `subject` cannot be part of a name.
pub(crate) fn canonical_name(subject: &str, kind: &str) -> Option<Name> {
    Name::from_labels(subject.split('.').chain([kind, DATACENTER, DOMAIN]).map(str::as_bytes)).ok()
}

/// The domain itself.
pub(crate) fn zone_apex() -> Name {
    Name::from_ascii(format!("{DOMAIN}.")).expect("a word is a name")
}

fn parse_hex_address(digits: &str) -> Option<IpAddr> {
    if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    match digits.len() {
        8 => u32::from_str_radix(digits, 16).ok().map(|bits| Ipv4Addr::from_bits(bits).into()),
        32 => u128::from_str_radix(digits, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(name: &str) -> ParsedQueryName {
        ParsedQueryName::parse(&Name::from_ascii(name).unwrap(), RecordType::SRV)
    }

    fn service(service: &str, tag: Option<&str>, has_datacenter: bool) -> ParsedQueryName {
        ParsedQueryName::Service { service: service.to_owned(), tag: tag.map(str::to_owned), has_datacenter }
    }

    /// Every form of a service's name is understood in any case, with the datacenter and without.
    #[test]
    fn service_names_are_understood() {
        for (locality, has_datacenter) in
            [("", false), ("DC1.", true), ("dc1.dc.", true), ("default.ns.default.ap.dc1.dc.", true)]
        {
            for (subject, name, tag) in [
                ("Web.SERVICE", "web", None),
                ("v2.web.service", "web", Some("v2")),
                ("v2.1.web.service", "web", Some("v2.1")),
                ("_web._tcp.service", "web", None),
                ("_web._tcp", "web", None),
                ("_web._amqp", "web", Some("amqp")),
                ("node.service", "node", None),
                ("_my_app.service", "_my_app", None),
            ] {
                let full = format!("{subject}.{locality}consul.");
                assert_eq!(asked(&full), service(name, tag, has_datacenter), "{full}");
            }
        }
    }

    /// Node, address and reverse names parse; other datacenters do not exist, and empty non-terminals do.
    #[test]
    fn other_names_are_understood() {
        assert_eq!(asked("Db.1.node.dc1.consul."), ParsedQueryName::Node("db.1".to_owned()));
        assert_eq!(asked("7.0.0.10.IN-ADDR.arpa."), ParsedQueryName::Reverse([10, 0, 0, 7].into()));
        for between in ["service", "addr", "node.dc1", "dc1", "dc", "dc1.dc", "ap.dc1.dc", "service.dc1"] {
            assert_eq!(asked(&format!("{between}.consul.")), ParsedQueryName::EmptyNonTerminal, "{between}");
        }
        for nothing in [
            "web",
            "10.addr",
            "ga000007.addr",
            "a.b.addr",
            "web.service.dc2",
            "a.node.dc2",
            "web.service.x.ns",
            "a.query",
        ] {
            assert_eq!(asked(&format!("{nothing}.consul.")), ParsedQueryName::NonExistent, "{nothing}");
        }
        for foreign in ["example.com.", ".", "10.in-addr.arpa.", "a.b.c.d.in-addr.arpa."] {
            assert_eq!(asked(foreign), ParsedQueryName::OutOfZone, "{foreign}");
        }
        for (address, has_datacenter) in [("10.0.0.7", false), ("::1", true)] {
            let address = address.parse().unwrap();
            assert_eq!(
                ParsedQueryName::parse(&encode_address_name(address, has_datacenter), RecordType::A),
                ParsedQueryName::Address(address)
            );
            assert_eq!(
                ParsedQueryName::parse(&address.into(), RecordType::PTR),
                ParsedQueryName::Reverse(address)
            );
        }
    }

    /// No sequence of the grammar's own labels makes the parser panic.
    #[test]
    fn any_labels_are_parsed() {
        const LABELS: [&str; 10] =
            ["service", "node", "addr", "dc1", "dc", "ns", "default", "_", "_é", "7f000001"];
        for number in 0..10_000_usize {
            let digits = number.to_string();
            let labels = digits.bytes().map(|digit| LABELS[usize::from(digit - b'0')]).chain([DOMAIN]);
            let name = Name::from_labels(labels.map(str::as_bytes)).unwrap();
            assert_ne!(ParsedQueryName::parse(&name, RecordType::SRV), ParsedQueryName::OutOfZone);
        }
    }
}
