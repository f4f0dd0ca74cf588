//! Free loopback ports for processes that are configured with them in advance. They lie below the ephemeral range, so no
//! outgoing connection takes one between the check and the node's bind.
//!
//! A killed node must find its port free on restart, even while other test processes search for ports. A process therefore
//! reserves a port by holding the same UDP port on another loopback address, which no node uses, until it exits.

use std::io;
use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};

/// The range, `FIRST..FIRST + COUNT`.
const FIRST: u32 = 20_000;
const COUNT: u32 = 12_000;

/// The address on which ports are reserved.
const KEEPER: &str = "127.0.0.2";

/// The offset at which this process continues its search; each process starts at a different one.
static NEXT: AtomicU32 = AtomicU32::new(0);

/// The sockets that reserve this process's ports.
static KEPT: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// Consecutive free ports.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    first: u16,
}

impl Ports {
    /// How many ports `flotilla dev` may use, from its base port.
    pub const DEV_CLUSTER: u16 = 250;

    /// `count` consecutive ports without a listener, which no other process is given while this one lives.
    ///
    /// # Panics
    /// If there are none.
    pub fn take(count: u16) -> Self {
        Self::try_take(count).expect("ports are free")
    }

    /// As [`take`](Self::take).
    ///
    /// # Errors
    /// If there are none.
    pub fn try_take(count: u16) -> io::Result<Self> {
        let start = std::process::id().wrapping_mul(97) % COUNT;
        for _ in 0..COUNT {
            let offset = start + NEXT.fetch_add(count.into(), Ordering::Relaxed);
            let first = FIRST + offset % (COUNT - u32::from(count));
            let first = u16::try_from(first).expect("the range lies below 65536");
            let kept: Option<Vec<UdpSocket>> = (first..first + count).map(keep).collect();
            if let Some(kept) = kept {
                KEPT.lock().unwrap_or_else(PoisonError::into_inner).extend(kept);
                return Ok(Self { first });
            }
        }
        Err(io::Error::other(format!("no {count} consecutive free ports from {FIRST} on")))
    }

    /// The `index`th of them, from 0.
    pub fn port(&self, index: u16) -> u16 {
        self.first + index
    }

    /// The `index`th of them as an address.
    pub fn address(&self, index: u16) -> String {
        format!("127.0.0.1:{}", self.port(index))
    }
}

/// Reserves `port`; `None` if another process has it.
fn keep(port: u16) -> Option<UdpSocket> {
    let kept = UdpSocket::bind((KEEPER, port)).ok()?;
    TcpListener::bind(("127.0.0.1", port)).ok().map(|_| kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ports stay taken without a listener.
    #[test]
    fn ports_are_kept() {
        let ports = Ports::take(3);
        assert!((0..3).all(|index| keep(ports.port(index)).is_none()));
        assert!((0..3).all(|index| TcpListener::bind(ports.address(index)).is_ok()));
    }
}
