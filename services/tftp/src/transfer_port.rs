//! A transfer's own UDP port (RFC 1350, section 4), and the table that routes a repeated request to its transfer.

use crate::error::TransferError;
use crate::packet::{DATA_HEADER_BYTES, ErrorCode, Packet, encode_error};
use bytes::Bytes;
use parking_lot::Mutex;
use service_host::{Datagram, DatagramSocket, Host};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The running transfers, by client and request. The listener's `connections_max` bounds their number.
#[derive(Default)]
pub(crate) struct TransferTable(Mutex<BTreeMap<(SocketAddr, Bytes), Arc<Notify>>>);

/// A transfer's entry in the table, until it is dropped.
pub(crate) struct TransferRegistration<'a> {
    table: &'a TransferTable,
    key: (SocketAddr, Bytes),
    duplicates: Arc<Notify>,
}

impl TransferTable {
    /// Registers the transfer that `request` starts; `None` if it runs already, in which case that transfer is notified.
    pub(crate) fn register(&self, request: &Datagram) -> Option<TransferRegistration<'_>> {
        let key = (request.peer, request.bytes.clone());
        match self.0.lock().entry(key.clone()) {
            Entry::Occupied(running) => {
                running.get().notify_one();
                None
            }
            Entry::Vacant(entry) => Some(TransferRegistration {
                table: self,
                key,
                duplicates: entry.insert(Arc::default()).clone(),
            }),
        }
    }
}

impl Drop for TransferRegistration<'_> {
    fn drop(&mut self) {
        self.table.0.lock().remove(&self.key);
    }
}

/// What a transfer waits for.
pub(crate) enum PortEvent<'a> {
    Packet(Packet<'a>),
    DuplicateRequest,
    Timeout,
}

/// Exchanges packets with one client.
pub(crate) struct TransferPort<'a> {
    socket: Box<dyn DatagramSocket>,
    peer: SocketAddr,
    registration: Option<TransferRegistration<'a>>,
    duplicates: Arc<Notify>,
    buffer: Vec<u8>,
    deadline: Instant,
}

impl<'a> TransferPort<'a> {
    /// Opens a free port at the listener's address: clients drop packets that come from another address than they asked.
    pub(crate) async fn open(
        host: &Host,
        request: &Datagram,
        registration: TransferRegistration<'a>,
    ) -> io::Result<Self> {
        let mut address = request.local_address()?;
        address.set_port(0);
        let (socket, duplicates) = (host.bind_udp(address).await?, registration.duplicates.clone());
        let (registration, buffer) = (Some(registration), vec![0; DATA_HEADER_BYTES]);
        Ok(Self { socket, peer: request.peer, registration, duplicates, buffer, deadline: Instant::now() })
    }

    /// Lets the same request start a new transfer.
    pub(crate) fn unregister(&mut self) {
        self.registration = None;
    }

    /// Makes [`PortEvent::Timeout`] happen after `timeout`.
    pub(crate) fn start_timer(&mut self, timeout: Duration) {
        self.deadline = Instant::now() + timeout;
    }

    /// Makes room for data packets. One byte more shows that a block was longer.
    pub(crate) fn expect_blocks_of(&mut self, block_bytes: usize) {
        self.buffer.resize(DATA_HEADER_BYTES + block_bytes + 1, 0);
    }

    pub(crate) async fn send(&self, packet: &[u8]) -> io::Result<()> {
        self.socket.send(packet, self.peer).await
    }

    /// The next event.
    ///
    /// # Errors
    /// [`TransferError::Aborted`] if the client sends an error, [`TransferError::Refused`] if it sends no TFTP.
    pub(crate) async fn next_event(&mut self) -> Result<PortEvent<'_>, TransferError> {
        loop {
            let (length, sender) = tokio::select! {
                // The timer first, so that a stream of useless packets cannot keep a transfer alive.
                biased;
                () = sleep_until(self.deadline) => return Ok(PortEvent::Timeout),
                received = self.socket.receive(&mut self.buffer) => received?,
                () = self.duplicates.notified() => return Ok(PortEvent::DuplicateRequest),
            };
            if sender == self.peer {
                return match Packet::parse(&self.buffer[..length]) {
                    Some(Packet::Error) => Err(TransferError::Aborted),
                    Some(packet) => Ok(PortEvent::Packet(packet)),
                    None => Err(TransferError::refused(ErrorCode::IllegalOperation, "malformed packet")),
                };
            }
            // Errors get no answer, or two ports could exchange them for ever.
            if matches!(Packet::parse(&self.buffer[..length]), Some(Packet::Data { .. } | Packet::Ack { .. }))
                && let Err(error) =
                    self.socket.send(&encode_error(ErrorCode::UnknownTransfer, ""), sender).await
            {
                tracing::debug!(%sender, %error, "cannot reject a packet of another transfer");
            }
        }
    }
}
