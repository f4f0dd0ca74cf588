//! Which addresses a proxy rule may reach. The right to publish a site must not open the network that the nodes are in.
//!
//! The check runs on resolved addresses, and the proxy connects to exactly those, so a DNS answer cannot get past it.

use client::Client;
use ipnet::IpNet;
use service_http1::HttpRejection;
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// For how long the addresses of the cluster's nodes are cached.
const MEMBERS_TTL: Duration = Duration::from_secs(10);

/// How long a request waits for them to be refreshed.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

/// IANA's special-purpose ranges, multicast, and Azure's metadata address. Of IPv6, only `2000::/3` is public in the first place.
static NOT_PUBLIC: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    let ranges = "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 168.63.129.16/32 169.254.0.0/16 172.16.0.0/12 \
                  192.0.0.0/24 192.0.2.0/24 192.88.99.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 \
                  224.0.0.0/3 ::/3 2001::/23 2001:db8::/32 2002::/16 3fff::/20 4000::/2 8000::/1";
    ranges.split(' ').map(|range| range.parse().expect("the list holds CIDR ranges")).collect()
});

/// The setting `services.web.proxy_allow`: the non-public addresses that proxy rules may also reach.
///
/// It is written as addresses, `address:port` pairs and CIDR ranges, separated by commas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrivateOriginAllowlist(Vec<(IpNet, Option<u16>)>);

impl PrivateOriginAllowlist {
    pub(crate) fn loopback_allowlist() -> Self {
        "127.0.0.0/8,::1".parse().expect("these are a range and an address")
    }

    fn contains(&self, address: SocketAddr) -> bool {
        let ip = address.ip().to_canonical();
        self.0
            .iter()
            .any(|(range, port)| range.contains(&ip) && port.is_none_or(|port| port == address.port()))
    }
}

impl FromStr for PrivateOriginAllowlist {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse =
            |item: &str| match (item.parse::<IpNet>(), item.parse::<IpAddr>(), item.parse::<SocketAddr>()) {
                (Ok(range), ..) => Ok((range, None)),
                (_, Ok(ip), _) => Ok((ip.to_canonical().into(), None)),
                (.., Ok(address)) => Ok((address.ip().to_canonical().into(), Some(address.port()))),
                _ => {
                    Err(format!("must list IP addresses, address:port pairs or CIDR ranges, not \"{item}\""))
                }
            };
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        items.map(parse).collect::<Result<_, _>>().map(Self)
    }
}

const FORBIDDEN: HttpRejection = HttpRejection {
    status: 502,
    why: "the origin's address is not public, and services.web.proxy_allow does not list it",
};

/// Resolves origins and filters their addresses.
pub(crate) struct EgressPolicy {
    allow: PrivateOriginAllowlist,
    /// `None` without a cluster.
    client: Option<Client>,
    /// The addresses of the cluster's nodes, and the time of the last refresh attempt.
    members: Mutex<Option<(BTreeSet<IpAddr>, Instant)>>,
}

impl EgressPolicy {
    pub(crate) fn new(allow: PrivateOriginAllowlist, client: Option<Client>) -> Self {
        Self { allow, client, members: Mutex::default() }
    }

    /// The addresses of `host` that a rule may connect to; at least one.
    ///
    /// # Errors
    /// If there is none.
    pub(crate) async fn resolve_allowed_addresses(
        &self,
        host: &str,
        port: u16,
    ) -> Result<Vec<SocketAddr>, HttpRejection> {
        let resolved =
            lookup_host((host, port)).await.map_err(|error| resolution_error(format!("{host}: {error}")));
        let resolved: Vec<SocketAddr> = resolved?.collect();
        let needs_members = resolved.iter().any(|address| is_public(unmap_ipv4(*address)));
        let members = if needs_members { self.member_ips().await? } else { BTreeSet::new() };
        let is_own = |ip| members.contains(&ip) || is_local_address(ip);
        let permitted: Vec<_> =
            resolved.into_iter().filter(|to| is_permitted(*to, &self.allow, is_own)).collect();
        if permitted.is_empty() { Err(FORBIDDEN) } else { Ok(permitted) }
    }

    /// While the cluster does not answer, the last list stays in use.
    async fn member_ips(&self) -> Result<BTreeSet<IpAddr>, HttpRejection> {
        let Some(client) = &self.client else { return Ok(BTreeSet::new()) };
        let mut cached = self.members.lock().await;
        let members = match cached.as_ref() {
            Some((members, at)) if at.elapsed() < MEMBERS_TTL => return Ok(members.clone()),
            Some((last, _)) => match timeout(MEMBERS_TIMEOUT, member_addresses(client)).await {
                Ok(Ok(members)) => members,
                Ok(Err(_)) | Err(_) => last.clone(),
            },
            None => member_addresses(client).await?,
        };
        *cached = Some((members.clone(), Instant::now()));
        Ok(members)
    }
}

async fn member_addresses(client: &Client) -> Result<BTreeSet<IpAddr>, HttpRejection> {
    let mut members = BTreeSet::new();
    for node in client.cluster().await.map_err(resolution_error)?.nodes {
        match lookup_host(&node.http).await {
            Ok(addresses) => members.extend(addresses.map(unmap_ipv4)),
            // A down node's name may no longer resolve; a rule then cannot reach it by that name either.
            Err(error) => tracing::debug!(%error, address = node.http, "cannot resolve a node's address"),
        }
    }
    Ok(members)
}

fn resolution_error(error: impl fmt::Display) -> HttpRejection {
    tracing::debug!(%error, "cannot resolve the origin of a proxy rule");
    HttpRejection { status: 502, why: "the origin's name cannot be resolved" }
}

/// `is_own` says whether a public address belongs to this machine or another node.
fn is_permitted(
    address: SocketAddr,
    allow: &PrivateOriginAllowlist,
    is_own: impl Fn(IpAddr) -> bool,
) -> bool {
    let ip = unmap_ipv4(address);
    allow.contains(address) || (is_public(ip) && !is_own(ip))
}

fn is_public(ip: IpAddr) -> bool {
    !NOT_PUBLIC.iter().any(|range| range.contains(&ip))
}

/// The effective destination: IPv4-mapped and NAT64 addresses map to their IPv4 address.
fn unmap_ipv4(address: SocketAddr) -> IpAddr {
    match address.ip().to_canonical() {
        IpAddr::V6(ip) if ip.segments()[..6] == [0x64, 0xff9b, 0, 0, 0, 0] => {
            let [.., a, b, c, d] = ip.octets();
            Ipv4Addr::new(a, b, c, d).into()
        }
        ip => ip,
    }
}

/// Tests by binding a socket, which works only for local addresses and sends nothing. Other errors count as local.
fn is_local_address(ip: IpAddr) -> bool {
    !UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permits(allow: &str, address: &str, is_own: bool) -> bool {
        let (address, allow) = (address.parse().expect("an address"), allow.parse().expect("a setting"));
        is_permitted(address, &allow, |_| is_own)
    }

    /// By default only public addresses of other machines pass, however an address is wrapped.
    #[test]
    fn only_public_addresses_pass() {
        let closed = "127.0.0.1 127.9.9.9 0.0.0.0 10.1.2.3 172.31.0.1 192.168.0.1 169.254.169.254 100.100.100.200 224.0.0.1 \
                      255.255.255.255 [::1] [::] [fe80::1] [fd00:ec2::254] [ff02::1] [::ffff:127.0.0.1] [::10.0.0.1] \
                      [64:ff9b::a00:1] [64:ff9b:1::1] [2002:7f00:1::] [2001::1]";
        for ip in closed.split(' ') {
            assert!(!permits("", &format!("{ip}:80"), false), "{ip}");
        }
        for address in ["172.32.0.1:80", "[2a00::1]:443", "[64:ff9b::ac20:1]:80", "[::ffff:172.32.0.1]:80"] {
            assert!(permits("", address, false) && !permits("", address, true), "{address}");
        }
        assert!(is_local_address(Ipv4Addr::LOCALHOST.into()));
    }

    /// The setting allows ranges, addresses and single ports, and nothing else.
    #[test]
    fn the_setting_opens_what_it_names() {
        let allow = "10.0.0.0/8, 127.0.0.1:9000,fd00::1";
        for (address, expected) in [
            ("10.9.9.9:1", true),
            ("127.0.0.1:9000", true),
            ("[fd00::1]:80", true),
            ("127.0.0.1:7101", false),
            ("192.168.0.1:9000", false),
        ] {
            assert_eq!(permits(allow, address, true), expected, "{address}");
        }
        assert!("localhost".parse::<PrivateOriginAllowlist>().unwrap_err().contains("\"localhost\""));
    }
}
