//! Single requests over plain HTTP/1.1, the same for each system: persistent connections, one request in flight on each, no
//! batching.

use super::connector::{Connector, Socket};
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest, handshake};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use std::pin::pin;

/// Which paths and bodies a system understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HttpApiDialect {
    /// The key in the path, the value as the body.
    Flotilla,
    /// Both as base64 in JSON.
    Etcd,
}

/// Where a system speaks HTTP.
#[derive(Clone, Debug)]
pub(super) struct HttpEndpoint {
    pub(super) dialect: HttpApiDialect,
    /// `host:port`.
    pub(super) address: String,
    pub(super) connector: Connector,
}

impl HttpEndpoint {
    /// A connection of its own.
    pub(super) async fn connect(&self) -> Result<HttpConnection> {
        let context = || format!("cannot connect to {}", self.address);
        let stream = self.connector.connect(&self.address, "http/1.1").await?;
        let (sender, wire) = handshake(TokioIo::new(stream)).await.with_context(context)?;
        Ok(HttpConnection { gateway: self.clone(), sender, wire: Some(Box::new(wire)) })
    }
}

type Wire = http1::Connection<TokioIo<Box<dyn Socket>>, Full<Bytes>>;

/// A connection, for one request after the other.
pub(super) struct HttpConnection {
    gateway: HttpEndpoint,
    sender: SendRequest<Full<Bytes>>,
    /// The connection's I/O, polled by the requesting task to save two wakeups per request. `None` once it has closed.
    wire: Option<Box<Wire>>,
}

impl HttpConnection {
    pub(super) async fn put(&mut self, key: &str, value: Vec<u8>) -> Result<()> {
        let request = self.gateway.dialect.put(key, value);
        self.send_request(request).await.map(drop)
    }

    /// Whether the key is there.
    pub(super) async fn get(&mut self, key: &str) -> Result<bool> {
        let dialect = self.gateway.dialect;
        let answer = self.send_request(dialect.get(key)).await?;
        Ok(dialect.has_value(&answer))
    }

    async fn send_request(&mut self, spec: HttpRequestSpec) -> Result<Bytes> {
        let mut request = Request::builder()
            .method(spec.method)
            .uri(spec.path)
            .header(HOST, &self.gateway.address)
            .header(CONTENT_TYPE, spec.content_type)
            .body(Full::new(spec.body))?;
        if let Some(token) = &self.gateway.connector.token {
            request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        let (status, body) = self.exchange(request).await?;
        ensure!(status.is_success(), "{status}: {}", String::from_utf8_lossy(&body));
        Ok(body)
    }

    async fn exchange(&mut self, request: Request<Full<Bytes>>) -> Result<(StatusCode, Bytes)> {
        let Self { sender, wire, .. } = self;
        let mut answer = pin!(async {
            sender.ready().await?;
            let answer = sender.send_request(request).await?;
            let status = answer.status();
            anyhow::Ok((status, answer.into_body().collect().await?.to_bytes()))
        });
        let open = wire.as_mut().context("the connection was closed")?;
        tokio::select! {
            biased;
            answer = &mut answer => return answer,
            ended = open => {
                *wire = None;
                ended?;
            }
        }
        // An answer that came before the end is there by now.
        answer.await
    }
}

/// A request in one of the dialects.
#[derive(Debug, PartialEq, Eq)]
struct HttpRequestSpec {
    method: Method,
    path: String,
    content_type: &'static str,
    body: Bytes,
}

impl HttpApiDialect {
    fn put(self, key: &str, value: Vec<u8>) -> HttpRequestSpec {
        match self {
            Self::Flotilla => HttpRequestSpec::bytes(Method::PUT, key, value.into()),
            Self::Etcd => {
                let (key, value) = (STANDARD.encode(key), STANDARD.encode(value));
                HttpRequestSpec::json("/v3/kv/put", format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"))
            }
        }
    }

    /// A linearizable read, which is the default in both systems.
    fn get(self, key: &str) -> HttpRequestSpec {
        match self {
            Self::Flotilla => HttpRequestSpec::bytes(Method::GET, key, Bytes::new()),
            Self::Etcd => {
                let key = STANDARD.encode(key);
                HttpRequestSpec::json("/v3/kv/range", format!("{{\"key\":\"{key}\"}}"))
            }
        }
    }

    /// Whether a good answer to a get has a value. flotilla answers with another status where there is none.
    fn has_value(self, answer: &[u8]) -> bool {
        match self {
            Self::Flotilla => true,
            Self::Etcd => answer.windows(6).any(|word| word == b"\"kvs\":"),
        }
    }
}

impl HttpRequestSpec {
    fn bytes(method: Method, key: &str, body: Bytes) -> Self {
        Self { method, path: format!("/v1/kv/{key}"), content_type: "application/octet-stream", body }
    }

    fn json(path: &str, body: String) -> Self {
        let content_type = "application/json";
        Self { method: Method::POST, path: path.to_owned(), content_type, body: body.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Each system gets requests in the format of its own API.
    #[test]
    fn dialects() {
        let put = HttpApiDialect::Flotilla.put("bench/1", b"v".into());
        assert_eq!(
            (put.method, put.path.as_str(), &put.body[..]),
            (Method::PUT, "/v1/kv/bench/1", &b"v"[..])
        );
        let put = HttpApiDialect::Etcd.put("k", b"v".into());
        assert_eq!((put.method, put.path.as_str()), (Method::POST, "/v3/kv/put"));
        assert_eq!(&put.body[..], br#"{"key":"aw==","value":"dg=="}"#);
        assert_eq!(&HttpApiDialect::Etcd.get("k").body[..], br#"{"key":"aw=="}"#);
        assert!(HttpApiDialect::Etcd.has_value(br#"{"header":{},"kvs":[{}],"count":"1"}"#));
        assert!(!HttpApiDialect::Etcd.has_value(br#"{"header":{}}"#));
    }

    /// Answers to what was sent over one connection, as `answers` say.
    async fn gateway(answers: &'static [&'static str]) -> HttpEndpoint {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        common::task::spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            for answer in answers {
                let mut request = Vec::new();
                while !request.windows(4).any(|word| word == b"\r\n\r\n") {
                    request.push(stream.read_u8().await.expect("a request"));
                }
                stream.write_all(answer.as_bytes()).await.expect("a reader");
            }
        });
        HttpEndpoint { dialect: HttpApiDialect::Flotilla, address, connector: Connector::default() }
    }

    /// A connection is used again, and a refusal is an error with the server's words.
    #[tokio::test]
    async fn one_connection_for_all() {
        let answers = &[
            "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\nv",
            "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 9\r\n\r\nno leader",
        ];
        let mut connection = gateway(answers).await.connect().await.expect("it listens");
        assert!(connection.get("k").await.expect("an answer"));
        let why = connection.get("k").await.expect_err("a refusal").to_string();
        assert_eq!(why, "503 Service Unavailable: no leader");
        assert!(connection.get("k").await.is_err(), "the connection was closed");
    }
}
