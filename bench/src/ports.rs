//! Finds free loopback ports for servers that need them in advance. The ports are below the ephemeral range, so no outgoing
//! connection takes one before the server binds it.

use anyhow::{Context, Result};
use std::net::{TcpListener, UdpSocket};

/// The range, `FIRST..FIRST + COUNT`.
const FIRST: u16 = 20_000;
const COUNT: u16 = 12_000;

/// Finds `N` ports without a listener, starting at a per-process offset. A port that is bound in UDP is reserved by another
/// process.
///
/// # Errors
/// Too few ports are free.
pub(crate) fn find_free_ports<const N: usize>() -> Result<[u16; N]> {
    let begin = u16::try_from(std::process::id().wrapping_mul(97) % u32::from(COUNT))?;
    let is_free = |port: &u16| {
        UdpSocket::bind(("127.0.0.1", *port)).is_ok() && TcpListener::bind(("127.0.0.1", *port)).is_ok()
    };
    let ports = (0..COUNT).map(|offset| FIRST + (begin + offset) % COUNT);
    let free: Vec<u16> = ports.filter(is_free).take(N).collect();
    free.try_into().ok().with_context(|| format!("there are no {N} free ports on loopback from {FIRST} on"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ports are different ones, and what is taken is passed over.
    #[test]
    fn ports_are_free() {
        let [first, second, third] = find_free_ports().expect("free ports");
        assert!(first != second && second != third && first != third);
        // It has a listener by then: this one, or a quicker one.
        let taken = TcpListener::bind(("127.0.0.1", first));
        assert!(!find_free_ports::<3>().expect("free ports").contains(&first), "{taken:?}");
    }
}
