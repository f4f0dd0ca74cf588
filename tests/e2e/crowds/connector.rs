//! Opens the clients' connections, with or without TLS.

use crate::support::{Connection, Socket};
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

pub type CrowdSocket = Box<dyn Socket>;

/// The default has neither TLS nor a token.
#[derive(Default)]
pub struct Connector {
    tls: Option<TlsConnector>,
    /// Each protocol's client presents it in its own way.
    pub token: Option<String>,
}

impl Connector {
    pub fn secure(authority: &Path, token: String) -> Self {
        let config = tls::client_config_with_ca(authority).expect("a valid certificate");
        Self { tls: Some(Arc::new(config).into()), token: Some(token) }
    }

    /// Makes one attempt.
    pub async fn open(&self, address: &str) -> CrowdSocket {
        let socket = open_socket(address).await;
        let Some(tls) = &self.tls else { return Box::new(socket) };
        let name = ServerName::try_from("localhost").expect("a valid name");
        Box::new(tls.connect(name, socket).await.expect("the handshake succeeds"))
    }

    /// [`open`](Self::open) for a protocol of long lines.
    pub async fn open_lines(&self, address: &str) -> Connection<CrowdSocket> {
        Connection(BufReader::with_capacity(64 << 10, self.open(address).await))
    }
}

/// Makes one attempt.
pub async fn open_socket(address: &str) -> TcpStream {
    let socket = TcpStream::connect(address).await.expect("the node accepts the connection");
    socket.set_nodelay(true).expect("an open socket");
    socket
}

/// Waits until a reply begins. Only the step has a timeout, since a client may queue behind all others.
pub async fn wait_for_reply(connection: &mut Connection<CrowdSocket>) {
    connection.0.fill_buf().await.expect("the connection is open");
}
