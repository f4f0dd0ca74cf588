//! A client's TCP connection, for protocols of lines and for what an HTTP client would not send.

use super::in_time;
use std::io;
use tests::eventually;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Sends `request`, closes the sending side, and reads to the end.
pub async fn exchange(address: &str, request: impl AsRef<[u8]>) -> io::Result<String> {
    let (mut stream, mut answer) = (TcpStream::connect(address).await?, Vec::new());
    stream.write_all(request.as_ref()).await?;
    stream.shutdown().await?;
    in_time(stream.read_to_end(&mut answer)).await?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// A socket with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

pub struct Connection<S = TcpStream>(pub BufReader<S>);

impl Connection {
    /// Waits until the port is open.
    pub async fn open(address: &str) -> Self {
        let stream = eventually("the port is open", async || TcpStream::connect(address).await.ok()).await;
        stream.set_nodelay(true).expect("an open socket");
        Self(BufReader::new(stream))
    }
}

impl<S: Socket> Connection<S> {
    pub async fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).await.expect("the connection is open");
        self.0.flush().await.expect("the connection is open");
    }

    pub async fn send(&mut self, line: &str) {
        self.write(format!("{line}\n")).await;
    }

    /// Ends what the node reads; replies still arrive.
    pub async fn close_output(&mut self) {
        self.0.shutdown().await.expect("the connection is open");
    }

    /// The next line; `None` once the node has closed the connection.
    pub async fn try_line(&mut self) -> Option<String> {
        let mut line = String::new();
        in_time(self.0.read_line(&mut line)).await.expect("UTF-8");
        line.strip_suffix('\n').map(str::to_owned)
    }

    pub async fn line(&mut self) -> String {
        self.try_line().await.expect("the connection is open")
    }

    /// Skips lines up to one that contains `text`, and returns that one.
    pub async fn line_with(&mut self, text: &str) -> String {
        loop {
            let line = self.line().await;
            if line.contains(text) {
                return line;
            }
        }
    }

    pub async fn ask(&mut self, line: &str) -> String {
        self.send(line).await;
        self.line().await
    }

    /// Reads the head of an HTTP response.
    pub async fn status(&mut self) -> u16 {
        let line = self.line().await;
        while self.line().await != "\r" {}
        line.split(' ').nth(1).and_then(|status| status.parse().ok()).expect(&line)
    }

    /// Reads until the node closes the connection.
    pub async fn rest(mut self) -> String {
        let mut rest = String::new();
        in_time(self.0.read_to_string(&mut rest)).await.expect("a gentle end");
        rest
    }
}
