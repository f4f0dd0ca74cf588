//! A Redis client's connection, with just enough of the protocol for the workloads.

use anyhow::{Context, Result, ensure};
use raftstore::Stream;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

/// A connection with one command in flight.
pub struct RedisConnection(BufReader<Box<dyn Stream>>);

impl RedisConnection {
    pub fn new(stream: Box<dyn Stream>) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends a command, and returns its reply's line, or the value of a bulk string.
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
        let Some(length) = line.strip_prefix('$').filter(|length| *length != "-1") else { return Ok(line) };
        let mut value = vec![0; length.parse::<usize>()? + "\r\n".len()];
        self.0.read_exact(&mut value).await?;
        value.truncate(value.len() - "\r\n".len());
        Ok(String::from_utf8(value)?)
    }

    /// How many commands the node has sent as typed writes.
    pub async fn count_typed_writes(&mut self) -> Result<u64> {
        let statistics = self.call(&[b"INFO", b"stats"]).await?;
        let count = statistics.lines().find_map(|line| line.strip_prefix("typed_writes_processed:"));
        Ok(count.context("INFO does not count typed writes")?.parse()?)
    }

    async fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line).await? > 0, "the node has closed the connection");
        line.truncate(line.trim_end().len());
        Ok(line)
    }
}
