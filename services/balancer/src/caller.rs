//! Who is at the other end of a connection, or behind the proxy there.

use crate::trusts::TrustedRange;
use service_recipes::draw;
use std::net::{IpAddr, SocketAddr};

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// Where the connection comes from, as far as is known.
    pub(crate) peer: SocketAddr,
    /// Where it came to.
    pub(crate) local: SocketAddr,
    /// The peer's address as programs are told it.
    pub(crate) peer_text: String,
    /// Who is counted, and told apart from others.
    pub(crate) address: IpAddr,
    /// What stands for that.
    pub(crate) key: u64,
    /// Whether what it says of others is believed.
    pub(crate) is_trusted: bool,
    /// Whether it has come by TLS, which is known once it has spoken.
    pub(crate) is_secure: bool,
}

impl Caller {
    pub(crate) fn new(peer: SocketAddr, local: SocketAddr, trusts: &[TrustedRange]) -> Self {
        let address = peer.ip().to_canonical();
        let peer_text = address.to_string();
        let key = draw(peer_text.as_bytes(), 0);
        let is_trusted = trusts.iter().any(|range| range.contains(address));
        Self { peer, local, peer_text, address, key, is_trusted, is_secure: false }
    }

    /// Who asks through a proxy that is trusted, as it says last in a request's lines of `x-forwarded-for`. Some proxies add a
    /// line of their own behind the caller's.
    pub(crate) fn behind<'l>(&self, lines: impl Iterator<Item = &'l [u8]>) -> Option<IpAddr> {
        let last = lines.last().filter(|_| self.is_trusted)?;
        let last = last.rsplit(|byte| *byte == b',').next()?;
        std::str::from_utf8(last).ok()?.trim().parse().ok()
    }
}
