//! An HTTP server that is always healthy, for health checks and the balancer. It answers slowly, so that a pause often finds a
//! node with a request in flight.

use common::task::SpawnBoxed;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

const RESPONSE_DELAY: Duration = Duration::from_millis(400);

/// See the module. Dropping it stops the server.
pub(super) struct Backend {
    pub(super) address: SocketAddr,
    _server: JoinSet<io::Result<()>>,
}

impl Backend {
    pub(super) async fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, mut server) = (listener.local_addr()?, JoinSet::new());
        server.spawn_boxed(serve(listener));
        Ok(Self { address, _server: server })
    }
}

async fn serve(listener: TcpListener) -> io::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        connections.spawn_boxed(respond(listener.accept().await?.0));
        // A connection fails when its client has left, which concerns no other.
        while connections.try_join_next().is_some() {}
    }
}

/// Answers one request that has no body.
async fn respond(mut stream: TcpStream) -> io::Result<()> {
    let mut lines = BufReader::new(&mut stream).lines();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    sleep(RESPONSE_DELAY).await;
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok").await
}
