//! Finds free loopback ports for servers that need them in advance. The ports are below the ephemeral range, so no outgoing
//! connection takes one before the server binds it.

use anyhow::{Result, ensure};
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
    let mut listeners = Vec::new();
    for offset in 0..COUNT {
        let port = FIRST + (begin + offset) % COUNT;
        if listeners.len() < N
            && UdpSocket::bind(("127.0.0.1", port)).is_ok()
            && let Ok(listener) = TcpListener::bind(("127.0.0.1", port))
        {
            listeners.push(listener);
        }
    }
    ensure!(listeners.len() == N, "there are no {N} free ports on loopback from {FIRST} on");
    let mut ports = [0; N];
    for (port, listener) in ports.iter_mut().zip(&listeners) {
        *port = listener.local_addr()?.port();
    }
    Ok(ports)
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
