//! The PROXY protocol, which sends the client's address ahead of the data
//! (<https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>).

use crate::config::ProxyProtocol;
use service_host::ProxyHeaderParseResult;
use std::net::{IpAddr, SocketAddr};

/// The signature that starts a version 2 header.
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// Version 2 with the PROXY command.
const PROXY: u8 = 0x21;

/// TCP over IPv4 and IPv6.
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;

/// Encodes the header for a connection from `peer` to `local`.
pub(crate) fn encode_proxy_header(version: ProxyProtocol, peer: SocketAddr, local: SocketAddr) -> Vec<u8> {
    let (from, to) = (peer.ip().to_canonical(), local.ip().to_canonical());
    let ports = (peer.port(), local.port());
    match (version, from, to) {
        (ProxyProtocol::V1, IpAddr::V4(_), IpAddr::V4(_)) => {
            format!("PROXY TCP4 {from} {to} {} {}\r\n", ports.0, ports.1).into_bytes()
        }
        (ProxyProtocol::V1, ..) => {
            let (from, to) = (to_ipv6(from), to_ipv6(to));
            format!("PROXY TCP6 {from} {to} {} {}\r\n", ports.0, ports.1).into_bytes()
        }
        (ProxyProtocol::V2, IpAddr::V4(from), IpAddr::V4(to)) => {
            encode_v2_header(TCP4, &[from.octets(), to.octets()].concat(), ports)
        }
        (ProxyProtocol::V2, ..) => {
            encode_v2_header(TCP6, &[to_ipv6(from).octets(), to_ipv6(to).octets()].concat(), ports)
        }
    }
}

/// Parses the PROXY header at the start of `bytes`.
pub(crate) fn parse_proxy_header(bytes: &[u8]) -> ProxyHeaderParseResult {
    const WORD: &[u8] = b"PROXY ";
    const LINE_MAX: usize = 107;
    if bytes.starts_with(&SIGNATURE) {
        let Some(head) = bytes.first_chunk::<16>() else { return ProxyHeaderParseResult::Incomplete };
        let end = 16 + usize::from(u16::from_be_bytes([head[14], head[15]]));
        let Some(addresses) = bytes.get(16..end) else { return ProxyHeaderParseResult::Incomplete };
        return match (head[12], head[13], addresses) {
            (0x20, ..) => ProxyHeaderParseResult::Complete(None, end),
            (PROXY, TCP4, &[a, b, c, d, _, _, _, _, high, low, _, _, ..]) => {
                ProxyHeaderParseResult::Complete(
                    Some(([a, b, c, d], u16::from_be_bytes([high, low])).into()),
                    end,
                )
            }
            (PROXY, TCP6, addresses) => match (addresses.first_chunk::<16>(), addresses.get(32..34)) {
                (Some(from), Some(&[high, low])) => ProxyHeaderParseResult::Complete(
                    Some((*from, u16::from_be_bytes([high, low])).into()),
                    end,
                ),
                _ => ProxyHeaderParseResult::Malformed,
            },
            (PROXY, 0, _) => ProxyHeaderParseResult::Complete(None, end),
            _ => ProxyHeaderParseResult::Malformed,
        };
    }
    if !bytes.starts_with(WORD) {
        let may_come = SIGNATURE.starts_with(bytes) || WORD.starts_with(bytes);
        return if may_come { ProxyHeaderParseResult::Incomplete } else { ProxyHeaderParseResult::Absent };
    }
    let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
        return if bytes.len() > LINE_MAX {
            ProxyHeaderParseResult::Malformed
        } else {
            ProxyHeaderParseResult::Incomplete
        };
    };
    let Ok(line) = std::str::from_utf8(&bytes[WORD.len()..end]) else {
        return ProxyHeaderParseResult::Malformed;
    };
    match *line.split(' ').collect::<Vec<_>>() {
        ["UNKNOWN", ..] => ProxyHeaderParseResult::Complete(None, end + 2),
        ["TCP4" | "TCP6", from, _, port, _] => match (from.parse::<IpAddr>(), port.parse()) {
            (Ok(from), Ok(port)) => {
                ProxyHeaderParseResult::Complete(Some(SocketAddr::new(from, port)), end + 2)
            }
            _ => ProxyHeaderParseResult::Malformed,
        },
        _ => ProxyHeaderParseResult::Malformed,
    }
}

fn to_ipv6(address: IpAddr) -> std::net::Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

fn encode_v2_header(family: u8, addresses: &[u8], (from, to): (u16, u16)) -> Vec<u8> {
    let length = u16::try_from(addresses.len() + 4).expect("two addresses are short");
    let head = [&SIGNATURE[..], &[PROXY, family], &length.to_be_bytes()].concat();
    [&head[..], addresses, &from.to_be_bytes(), &to.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn client_address_round_trips() {
        let (peer, local) = ("10.0.0.7:4000".parse().unwrap(), "10.0.0.1:80".parse().unwrap());
        assert_eq!(
            encode_proxy_header(ProxyProtocol::V1, peer, local),
            b"PROXY TCP4 10.0.0.7 10.0.0.1 4000 80\r\n"
        );
        let bytes = encode_proxy_header(ProxyProtocol::V2, peer, local);
        assert_eq!(bytes[12..], [0x21, 0x11, 0, 12, 10, 0, 0, 7, 10, 0, 0, 1, 0x0f, 0xa0, 0, 80]);
        let six: SocketAddr = "[2001:db8::7]:4000".parse().unwrap();
        let mixed = encode_proxy_header(ProxyProtocol::V1, six, local);
        assert_eq!(mixed, b"PROXY TCP6 2001:db8::7 ::ffff:10.0.0.1 4000 80\r\n");
        assert_eq!(encode_proxy_header(ProxyProtocol::V2, six, local).len(), 52);
        for version in [ProxyProtocol::V1, ProxyProtocol::V2] {
            for peer in [peer, six] {
                let mut bytes = encode_proxy_header(version, peer, local);
                let end = bytes.len();
                bytes.extend_from_slice(b"GET /");
                assert_eq!(parse_proxy_header(&bytes), ProxyHeaderParseResult::Complete(Some(peer), end));
                assert!(
                    (0..end)
                        .all(|cut| parse_proxy_header(&bytes[..cut]) == ProxyHeaderParseResult::Incomplete)
                );
            }
        }
        assert_eq!(parse_proxy_header(b"GET / HTTP/1.1"), ProxyHeaderParseResult::Absent);
        for broken in
            [&b"PROXY TCP4 a b c d\r\n"[..], b"PROXY x\r\n", &[b"PROXY ", &[b'a'; 200][..]].concat()]
        {
            assert_eq!(parse_proxy_header(broken), ProxyHeaderParseResult::Malformed);
        }
    }

    proptest! {
        /// No input causes a panic.
        #[test]
        fn any_bytes(kind in 0..3_usize, rest in prop::collection::vec(any::<u8>(), 0..60)) {
            parse_proxy_header(&[[&SIGNATURE[..], b"PROXY TCP4 ", b""][kind], &rest].concat());
        }
    }
}
