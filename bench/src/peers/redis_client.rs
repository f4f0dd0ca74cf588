//! A Redis connection that workers share, for commands whose reply is a string.

use anyhow::{Context, Result, anyhow, bail, ensure};
use std::io::Write;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// Long enough to measure a slow disk.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Redis' own limits.
const LINE_BYTES_MAX: u64 = 64 << 10;
const BULK_BYTES_MAX: usize = 512 << 20;

/// Waiting commands join a write until it has this size.
const BATCH_BYTES: usize = 8 << 10;

/// A string, nil, or the server's error.
type Reply = Result<Option<Vec<u8>>>;
type Call = (Vec<u8>, oneshot::Sender<Reply>);

/// Clones pipeline their commands on one connection, which closes with the last of them. Each worker queues one at a time.
#[derive(Clone)]
pub(super) struct RedisClient(mpsc::UnboundedSender<Call>);

impl RedisClient {
    pub(super) async fn connect(address: &str) -> Result<Self> {
        let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
        let (sender, calls) = mpsc::unbounded_channel();
        common::task::spawn(pipeline(socket, calls));
        Ok(Self(sender))
    }

    pub(super) async fn call(&self, words: &[&[u8]]) -> Reply {
        let (sender, reply) = oneshot::channel();
        self.0.send((encode_command(words)?, sender)).ok().context("the connection is closed")?;
        let reply = timeout(REPLY_TIMEOUT, reply).await.context("Redis did not reply")?;
        reply.context("the connection has failed")?
    }
}

/// An error drops the waiting calls, which report it.
async fn pipeline(mut socket: TcpStream, mut calls: mpsc::UnboundedReceiver<Call>) -> Result<()> {
    let (reader, mut writer) = socket.split();
    let (sent, mut waiting) = mpsc::unbounded_channel();
    let write = async {
        let mut batch = Vec::new();
        while let Some((command, sender)) = calls.recv().await {
            batch.extend(command);
            sent.send(sender)?;
            if calls.is_empty() || batch.len() >= BATCH_BYTES {
                writer.write_all(&batch).await?;
                batch.clear();
            }
        }
        Ok(())
    };
    let read = async {
        let mut reader = BufReader::new(reader);
        while let Some(sender) = waiting.recv().await {
            // A worker that was cancelled wants no reply.
            drop(sender.send(read_reply(&mut reader).await?));
        }
        Ok(())
    };
    tokio::select! {
        result = write => result,
        result = read => result,
    }
}

fn encode_command(words: &[&[u8]]) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum());
    write!(out, "*{}\r\n", words.len())?;
    for word in words {
        write!(out, "${}\r\n", word.len())?;
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    Ok(out)
}

/// The outer error ends the connection.
async fn read_reply(reader: &mut (impl AsyncBufRead + Unpin)) -> Result<Reply> {
    let mut line = String::new();
    reader.take(LINE_BYTES_MAX).read_line(&mut line).await?;
    let length: usize = match line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1)) {
        Some(("+", text)) => return Ok(Ok(Some(text.into()))),
        Some(("-", text)) => return Ok(Err(anyhow!("{text}"))),
        Some(("$", "-1")) => return Ok(Ok(None)),
        Some(("$", length)) => length.parse()?,
        _ => bail!("a reply is not a string"),
    };
    ensure!(length <= BULK_BYTES_MAX, "a reply is too large: {length} bytes");
    let mut value = vec![0; length + 2];
    reader.read_exact(&mut value).await?;
    ensure!(value.ends_with(b"\r\n"), "a reply is longer than it states");
    value.truncate(length);
    Ok(Ok(Some(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commands do not wait for earlier replies, each gets its own reply, and a closed connection fails the rest.
    #[tokio::test]
    async fn commands_are_pipelined() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = RedisClient::connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
        let serve = async {
            let (mut socket, mut commands) = (listener.accept().await.unwrap().0, [0; 55]);
            socket.read_exact(&mut commands).await.unwrap();
            assert_eq!(commands[..], b"*1\r\n$1\r\nX\r\n".repeat(5));
            socket.write_all(b"+OK\r\n-ERR no\r\n$-1\r\n$2\r\n\r\n\r\n").await.unwrap();
        };
        let call = async |_| client.call(&[b"X"]).await.map_err(|error| error.to_string());
        let (replies, ()) = tokio::join!(futures_util::future::join_all((0..5).map(call)), serve);
        assert_eq!(
            replies[..4],
            [Ok(Some("OK".into())), Err("ERR no".into()), Ok(None), Ok(Some("\r\n".into()))]
        );
        assert!(replies[4].is_err());
    }

    /// A reply that is cut off, too large or no string ends the connection.
    #[tokio::test]
    async fn malformed_replies_are_refused() {
        for reply in ["", "+OK", "$2\r\na", "$1\r\nab\r\n", "$-2\r\n", "$99999999999999\r\n", "*0\r\n"] {
            assert!(read_reply(&mut reply.as_bytes()).await.is_err(), "{reply:?}");
        }
    }
}
