//! Background connections that occupy a node: idle ones, and slow ones that never finish their request.
//!
//! A closed connection reconnects after a pause. The load benchmark measures the effect on other clients.

use crate::output::print_progress;
use anyhow::{Context, Result, ensure};
use clap::Args;
use common::task::SpawnBoxed;
use futures_util::{StreamExt, stream};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The delay between a slow connection's bytes, and before reconnecting.
const PAUSE: Duration = Duration::from_secs(1);

/// How long a node may take to accept a connection.
const CONNECT_TIME: Duration = Duration::from_secs(20);

/// The number of concurrent connection attempts.
const CONNECT_CONCURRENCY: usize = 100;

/// What a slow connection sends: the start of a request or of a TLS handshake.
const REQUEST: &[u8] = b"GET /v1/kv/slow HTTP/1.1\r\nhost: localhost\r\nx-slow: ";
const HANDSHAKE: &[u8] = &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];

/// Options for idle and slow connections.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct IdleConnectionArgs {
    /// Number of idle connections to hold open during the load, spread over the nodes.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=60_000))]
    idle: u32,
    /// Number of slow connections that send one byte per second and never finish their request.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000))]
    slow: u32,
}

/// Holds the connections open until dropped.
pub(crate) struct IdleConnections {
    _standing: JoinSet<()>,
}

impl IdleConnections {
    /// Opens the connections to `nodes`, each given as `http://host:port`.
    ///
    /// # Errors
    /// Fails if a node does not accept a connection.
    pub(crate) async fn open(args: IdleConnectionArgs, nodes: &[String]) -> Result<Self> {
        let addresses = nodes.iter().map(|node| {
            let (scheme, address) = node.split_once("://").context("a node has no scheme")?;
            Ok((address.to_owned(), if scheme == "https" { HANDSHAKE } else { REQUEST }))
        });
        let addresses = addresses.collect::<Result<Vec<_>>>()?;
        ensure!(!addresses.is_empty(), "no node is given");
        let (idle, slow) = (args.idle as usize, args.slow as usize);
        let mut standing = JoinSet::new();
        let connecting =
            addresses.iter().cycle().zip(0..idle + slow).map(async |((address, words), index)| {
                (connect(address).await, address.clone(), (index >= idle).then_some(*words))
            });
        let mut connecting = stream::iter(connecting).buffer_unordered(CONNECT_CONCURRENCY);
        while let Some((stream, address, words)) = connecting.next().await {
            let stream = stream.context("a node takes no more connections")?;
            standing.spawn_boxed(hold_connection(stream, address, words));
        }
        if idle + slow > 0 {
            print_progress(&format!("{idle} idle connections and {slow} slow ones are open"))?;
        }
        Ok(Self { _standing: standing })
    }
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    timeout(CONNECT_TIME, TcpStream::connect(address)).await?
}

/// Holds a connection open and reconnects whenever it is closed.
async fn hold_connection(stream: TcpStream, address: String, words: Option<&'static [u8]>) {
    let mut stream = Some(stream);
    loop {
        if let Some(stream) = stream.take() {
            wait_until_closed(stream, words).await;
        }
        sleep(PAUSE).await;
        stream = connect(&address).await.ok();
    }
}

async fn wait_until_closed(mut stream: TcpStream, words: Option<&'static [u8]>) {
    let (mut answers, mut answer) = stream.split();
    let hearing = async {
        let mut scratch = [0; 256];
        while answers.read(&mut scratch).await.is_ok_and(|read| read > 0) {}
    };
    let speaking = async {
        let Some(words) = words else { return std::future::pending().await };
        let endless = words.iter().chain(std::iter::repeat(&b'a'));
        for byte in endless {
            if answer.write_all(&[*byte]).await.is_err() {
                return;
            }
            sleep(PAUSE).await;
        }
    };
    tokio::select! {
        () = hearing => {}
        () = speaking => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// Idle connections send nothing, slow ones never finish, and closed ones reconnect.
    #[tokio::test]
    async fn idle_and_slow_connections_stay_open() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let nodes = [format!("http://{}", listener.local_addr().expect("it is bound"))];
        let accepting = async {
            let mut come = Vec::new();
            while come.len() < 3 {
                come.push(listener.accept().await.expect("a connection").0);
            }
            come
        };
        let (crowd, mut come) =
            tokio::join!(IdleConnections::open(IdleConnectionArgs { idle: 2, slow: 1 }, &nodes), accepting);
        let mut first = [0; 2];
        let mut speaks = 0;
        for stream in &mut come {
            speaks += usize::from(timeout(3 * PAUSE, stream.read_exact(&mut first)).await.is_ok());
        }
        assert_eq!((speaks, &first), (1, b"GE"));
        drop(come);
        timeout(CONNECT_TIME, listener.accept()).await.expect("one comes again").expect("a connection");
        drop(crowd);
    }
}
