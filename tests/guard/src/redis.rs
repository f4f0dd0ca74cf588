//! A Redis client's connection, with just enough of the protocol for the workloads.

use anyhow::{Result, ensure};
use raftstore::Stream;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

/// A connection with one command in flight.
pub struct RedisConnection(BufReader<Box<dyn Stream>>);

impl RedisConnection {
    pub fn new(stream: Box<dyn Stream>) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends a command, and returns its reply's last line, which is the value of a bulk string.
    ///
    /// # Errors
    /// If the reply is an error, or the connection ends.
    pub async fn call(&mut self, words: &[&[u8]]) -> Result<String> {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        self.0.write_all(&request).await?;
        let line = self.read_line().await?;
        ensure!(!line.starts_with('-'), "{line}");
        if line.starts_with('$') && line != "$-1" { self.read_line().await } else { Ok(line) }
    }

    /// How many commands the node has sent as typed writes. The rest of the reply stays unread.
    pub async fn count_typed_writes(mut self) -> Result<u64> {
        self.call(&[b"INFO", b"stats"]).await?;
        loop {
            if let Some(count) = self.read_line().await?.strip_prefix("typed_writes_processed:") {
                return Ok(count.parse()?);
            }
        }
    }

    async fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line).await? > 0, "the node has closed the connection");
        line.truncate(line.trim_end().len());
        Ok(line)
    }
}
