//! The client of a connection, possibly behind a proxy.

use crate::trusts::TrustedIpRange;
use service_recipes::stable_hash;
use std::net::{IpAddr, SocketAddr};

/// A client's addresses and whether it is trusted.
#[derive(Clone, Debug)]
pub(crate) struct ClientInfo {
    /// The remote address, as far as it is known.
    pub(crate) peer: SocketAddr,
    /// The local address.
    pub(crate) local: SocketAddr,
    /// The peer's address as it is forwarded to backends.
    pub(crate) peer_text: String,
    /// The address used for rate limits and hashing.
    pub(crate) address: IpAddr,
    /// The hash of that address.
    pub(crate) key: u64,
    /// Whether its forwarding headers are trusted.
    pub(crate) is_trusted: bool,
    /// Whether it uses TLS; known after its first bytes.
    pub(crate) is_secure: bool,
}

impl ClientInfo {
    pub(crate) fn new(peer: SocketAddr, local: SocketAddr, trusts: &[TrustedIpRange]) -> Self {
        let address = peer.ip().to_canonical();
        let peer_text = address.to_string();
        let key = stable_hash(peer_text.as_bytes(), 0);
        let is_trusted = trusts.iter().any(|range| range.contains(address));
        Self { peer, local, peer_text, address, key, is_trusted, is_secure: false }
    }

    /// The client behind a trusted proxy: the last address in `x-forwarded-for`. Some proxies append a separate header line.
    pub(crate) fn forwarded_client<'l>(&self, lines: impl Iterator<Item = &'l [u8]>) -> Option<IpAddr> {
        let last = lines.last().filter(|_| self.is_trusted)?;
        let last = last.rsplit(|byte| *byte == b',').next()?;
        std::str::from_utf8(last).ok()?.trim().parse().ok()
    }
}
