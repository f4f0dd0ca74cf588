//! Requests to one node's `/v1/files`: whole ones, and ones whose body the test sends piece by piece.

use crate::support::{Api, Connection, Reply};

pub struct FilesApiClient {
    pub address: String,
    pub token: String,
}

/// A request that has sent its head with `Expect: 100-continue`.
pub struct OpenRequest(Connection);

impl FilesApiClient {
    pub fn new(address: &str, token: &str) -> Self {
        Self { address: address.to_owned(), token: token.to_owned() }
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://{}/v1/files{path}", self.address)
    }

    /// Sends `line`, a method and a path below `/v1/files`.
    pub async fn send(&self, line: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>) -> Reply {
        Api::new(&self.address)
            .with_token(&self.token)
            .below("/v1/files")
            .send_with(line, headers, body.as_ref())
            .await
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
        let mut request = OpenRequest(Connection::open(address).await);
        request.write(head.as_bytes()).await;
        request
    }

    pub async fn assert_stored(&self, path: &str, expected: &[u8]) {
        let body = self.send(&format!("GET {path}"), &[], "").await.expect(200).body;
        assert!(body == expected, "{path} has other bytes: {} of {}", body.len(), expected.len());
    }
}

impl OpenRequest {
    pub async fn write(&mut self, bytes: &[u8]) {
        self.0.write(bytes).await;
    }

    /// Reads the next response's head.
    pub async fn status(&mut self) -> u16 {
        self.0.status().await
    }

    /// Sends the first `bytes` of the body and no more; returns the status.
    pub async fn break_off(mut self, bytes: &[u8]) -> u16 {
        assert_eq!(self.status().await, 100);
        self.write(bytes).await;
        self.end_body().await
    }

    /// Closes the sending side of the connection; returns the status.
    pub async fn end_body(mut self) -> u16 {
        self.0.close_output().await;
        self.status().await
    }
}
