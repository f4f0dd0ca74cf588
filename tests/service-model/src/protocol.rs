//! Minimal clients for lines, HTTP/1.1, RESP2 and DNS over any byte stream. A reply that is cut off is an error.

use crate::cluster::Stream;
use serde_json::Value;
use std::{fmt, io};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

/// A connection to one port of one node.
pub(crate) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    /// The start of a line whose end has not arrived. It makes `read_line` safe to cancel.
    partial_line: Vec<u8>,
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: String,
}

/// A Redis reply other than an error.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RedisReply {
    Nil,
    Integer(i64),
    Text(String),
    /// An array of strings.
    Array(Vec<String>),
}

/// The error for a reply that leaves the outcome unknown.
pub(crate) fn unexpected(reply: impl fmt::Debug) -> io::Error {
    io::Error::other(format!("unexpected reply: {reply:?}"))
}

impl Connection {
    pub(crate) fn new(stream: Box<dyn Stream>) -> Self {
        Self { stream: BufReader::new(stream), partial_line: Vec::new() }
    }

    pub(crate) async fn write_line(&mut self, line: &str) -> io::Result<()> {
        self.write(format!("{line}\n").as_bytes()).await
    }

    /// The next line, without its end.
    pub(crate) async fn read_line(&mut self) -> io::Result<String> {
        self.stream.read_until(b'\n', &mut self.partial_line).await?;
        if !self.partial_line.ends_with(b"\n") {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(String::from_utf8_lossy(&std::mem::take(&mut self.partial_line)).trim_end().to_owned())
    }

    pub(crate) async fn http(mut self, method: &str, path: &str, body: &str) -> io::Result<Response> {
        let headers = "Host: localhost\r\nConnection: close\r\nContent-Type: application/json";
        let request =
            format!("{method} {path} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        self.write(request.as_bytes()).await?;
        let status_line = self.read_line().await?;
        let status = status_line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or_else(|| unexpected(&status_line))?;
        let (mut length, mut is_chunked) = (0, false);
        while let Some((name, value)) = self.read_line().await?.to_ascii_lowercase().split_once(':') {
            match name {
                "content-length" => length = value.trim().parse().map_err(io::Error::other)?,
                "transfer-encoding" => is_chunked = true,
                _ => {}
            }
        }
        let body = if is_chunked { self.read_chunks().await? } else { self.read_bytes(length).await? };
        Ok(Response { status, body: String::from_utf8_lossy(&body).into_owned() })
    }

    /// Sends a Redis command whose arguments contain no spaces.
    pub(crate) async fn redis(&mut self, command: &str) -> io::Result<RedisReply> {
        self.redis_arguments(&command.split(' ').collect::<Vec<_>>()).await
    }

    pub(crate) async fn redis_arguments(&mut self, arguments: &[&str]) -> io::Result<RedisReply> {
        let strings: String = arguments.iter().map(|text| format!("${}\r\n{text}\r\n", text.len())).collect();
        self.write(format!("*{}\r\n{strings}", arguments.len()).as_bytes()).await?;
        let line = self.read_line().await?;
        match line.split_at_checked(1) {
            Some(("+", text)) => Ok(RedisReply::Text(text.to_owned())),
            Some((":", number)) => number.parse().map(RedisReply::Integer).map_err(io::Error::other),
            Some(("$" | "*", "-1")) => Ok(RedisReply::Nil),
            // No value of the workloads contains a line break.
            Some(("$", _)) => self.read_line().await.map(RedisReply::Text),
            Some(("*", count)) => {
                let mut items = Vec::new();
                for _ in 0..count.parse::<usize>().map_err(io::Error::other)? {
                    self.read_line().await?;
                    items.push(self.read_line().await?);
                }
                Ok(RedisReply::Array(items))
            }
            _ => Err(unexpected(line)),
        }
    }

    /// Queries the A records of a name and returns the response message (RFC 1035, sections 4.1 and 4.2.2).
    pub(crate) async fn dns(mut self, name: &str) -> io::Result<Vec<u8>> {
        let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(u8::try_from(label.len()).map_err(io::Error::other)?);
            query.extend(label.bytes());
        }
        query.extend([0, 0, 1, 0, 1]);
        let length = u16::try_from(query.len()).map_err(io::Error::other)?;
        self.write(&[&length.to_be_bytes(), query.as_slice()].concat()).await?;
        let length = self.stream.read_u16().await?;
        self.read_bytes(length.into()).await
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).await?;
        self.stream.flush().await
    }

    async fn read_bytes(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes).await?;
        Ok(bytes)
    }

    async fn read_chunks(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let length = usize::from_str_radix(&self.read_line().await?, 16).map_err(io::Error::other)?;
            if length == 0 {
                return Ok(body);
            }
            body.extend(self.read_bytes(length).await?);
            self.read_line().await?;
        }
    }
}

impl Response {
    /// The response if its status is 2xx.
    pub(crate) fn success(self) -> io::Result<Self> {
        if (200..300).contains(&self.status) { Ok(self) } else { Err(unexpected(self)) }
    }

    /// True for 2xx and false for 404.
    pub(crate) fn found(self) -> io::Result<bool> {
        if self.status == 404 { Ok(false) } else { self.success().map(|_| true) }
    }

    /// The body of a 2xx response.
    pub(crate) fn json(self) -> io::Result<Value> {
        Ok(serde_json::from_str(&self.success()?.body)?)
    }

    /// The body of a 2xx response that is a list.
    pub(crate) fn json_list(self) -> io::Result<Vec<Value>> {
        Ok(serde_json::from_str(&self.success()?.body)?)
    }
}
