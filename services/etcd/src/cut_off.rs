//! How a node that is cut off sends clients away, although its port stays open for probes.
//!
//! Only its first call shows whether a connection is a probe's. gRPC's libraries stay with an address that answers with errors, and
//! etcd's clients never repeat a write. So the node answers no call that needs the cluster:
//!
//! 1. It closes the connection with a `GOAWAY` that excludes the call. The library then knows that the call has not run, and sends it
//!    again on another connection (gRPC's proposal A6, "transparent retries").
//! 2. It closes the next connection from that host before the handshake. Otherwise a library that uses its first working address
//!    would come straight back. It closes only one, because probes may run on the same host.

use axum::Extension;
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use parking_lot::Mutex;
use service_host::{Connection, ReservedBody};
use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

/// How long, and for how many connections, the node expects a client to come back.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30);
const DISMISSALS_MAX: usize = 1 << 14;

/// The last stream and the error code follow (RFC 9113, section 6.8).
const GOAWAY_HEAD: &[u8] = &[0, 0, 8, 7, 0, 0, 0, 0, 0];

/// The gRPC clients that were sent away and have not come back, oldest first.
#[derive(Default)]
pub(crate) struct DismissedClients(Mutex<VecDeque<(IpAddr, Instant)>>);

impl DismissedClients {
    /// Tells the client that no call after `last_stream` has run. A `GOAWAY` of `h2` would include every call that it has read.
    pub(crate) async fn dismiss(&self, socket: &mut Connection, last_stream: u32) -> io::Result<()> {
        self.insert(socket.peer().ip());
        socket.write_all(&[GOAWAY_HEAD, &last_stream.to_be_bytes(), &[0; 4]].concat()).await?;
        socket.flush().await
    }

    /// Whether a client on `host` is expected back. If so, that one is forgotten.
    pub(crate) fn take(&self, host: IpAddr) -> bool {
        let mut clients = self.0.lock();
        let expired = clients.partition_point(|(_, since)| since.elapsed() >= RETURN_TIMEOUT);
        clients.drain(..expired);
        let position = clients.iter().position(|(dismissed, _)| *dismissed == host);
        position.and_then(|at| clients.remove(at)).is_some()
    }

    fn insert(&self, host: IpAddr) {
        let mut clients = self.0.lock();
        if clients.len() == DISMISSALS_MAX {
            clients.pop_front();
        }
        clients.push_back((host, Instant::now()));
    }
}

/// Breaks the connection of a client of the gateway. That makes it try its next address, which an error's status may not.
pub(crate) fn broken_response() -> Response {
    let body = Body::from_stream(stream::iter([Err::<Bytes, _>(io::Error::other("the node is cut off"))]));
    (StatusCode::SERVICE_UNAVAILABLE, Extension(ReservedBody), body).into_response()
}
