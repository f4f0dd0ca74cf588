//! What the handler of a UDP listener receives.

use crate::sockets::DatagramSocket;
use access::Caller;
use bytes::Bytes;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// A datagram received by a UDP listener.
#[derive(Clone, Debug)]
pub struct Datagram {
    /// The payload.
    pub bytes: Bytes,
    /// The source address, which can be spoofed.
    pub peer: SocketAddr,
    /// Who sent it.
    pub caller: Caller,
    pub(crate) socket: Arc<dyn DatagramSocket>,
}

impl Datagram {
    /// Sends `bytes` to the source address.
    ///
    /// # Errors
    /// The operating system's I/O error.
    pub async fn reply(&self, bytes: &[u8]) -> io::Result<()> {
        self.socket.send(bytes, self.peer).await
    }

    /// The listener's address, which may be a wildcard address.
    ///
    /// # Errors
    /// The operating system's I/O error.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.local_address()
    }
}
