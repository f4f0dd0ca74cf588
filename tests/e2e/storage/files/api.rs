//! Requests to one node's `/v1/files`: whole ones, and ones whose body the test sends piece by piece.

use bytes::Bytes;
use reqwest::header::HeaderMap;
use serde_json::Value;
use tests::{TEST_TIMEOUT, http};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub struct FilesApiClient {
    pub address: String,
    pub token: String,
}

pub struct Reply {
    pub status: u16,
    pub body: Bytes,
    pub headers: HeaderMap,
}

/// A request that has sent its head with `Expect: 100-continue`.
pub struct OpenRequest(BufReader<TcpStream>);

impl FilesApiClient {
    pub fn new(address: &str, token: &str) -> Self {
        Self { address: address.to_owned(), token: token.to_owned() }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}/v1/files{path}", self.address)
    }

    /// Sends `line`, a method and a path below `/v1/files`.
    pub async fn send(&self, line: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>) -> Reply {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let request =
            http().request(method.parse().expect("a method"), self.url(path)).bearer_auth(&self.token);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let response = request.timeout(TEST_TIMEOUT).body(body.as_ref().to_vec()).send().await.expect(line);
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        Reply { status, headers, body: response.bytes().await.expect(line) }
    }

    /// As [`send`](Self::send), but only announces a body: of `length` bytes, or else chunked.
    pub async fn open(&self, line: &str, headers: &[(&str, &str)], length: Option<u64>) -> OpenRequest {
        let (Self { address, token }, line) = (self, line.replacen(' ', " /v1/files", 1));
        let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let framing = length
            .map_or("transfer-encoding: chunked".to_owned(), |bytes| format!("content-length: {bytes}"));
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\nexpect: 100-continue\r\n\
             {framing}\r\n{headers}\r\n"
        );
        let mut request = OpenRequest(BufReader::new(TcpStream::connect(address).await.expect("connected")));
        request.write(head.as_bytes()).await;
        request
    }

    pub async fn assert_stored(&self, path: &str, expected: &[u8]) {
        let body = self.send(&format!("GET {path}"), &[], "").await.expect(200).body;
        assert!(body == expected, "{path} has other bytes: {} of {}", body.len(), expected.len());
    }
}

impl Reply {
    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(
            self.status,
            status,
            "{}",
            String::from_utf8_lossy(&self.body[..self.body.len().min(500)])
        );
        self
    }

    #[track_caller]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).expect(name).to_str().expect("text")
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("JSON")
    }
}

impl OpenRequest {
    pub async fn write(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.expect("sent");
    }

    /// Reads the next response's head.
    pub async fn status(&mut self) -> u16 {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let read = timeout(TEST_TIMEOUT, self.0.read_line(&mut head)).await.expect("in time");
            assert!(read.expect("read") > 0, "the connection closed after {head:?}");
        }
        head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status")
    }

    /// Sends the first `bytes` of the body and no more; returns the status.
    pub async fn break_off(mut self, bytes: &[u8]) -> u16 {
        assert_eq!(self.status().await, 100);
        self.write(bytes).await;
        self.end_body().await
    }

    /// Closes the sending side of the connection; returns the status.
    pub async fn end_body(mut self) -> u16 {
        self.0.shutdown().await.expect("closed");
        self.status().await
    }
}
