//! Interim responses and bodies that move in both directions, between all versions of HTTP.
//!
//! Each side sends its next step only after the other side has received the previous one, so any buffering blocks the test.

use super::peers::{TestBalancer, accept_http2, expect, read_until, response, routed, write};
use crate::support::{in_time, listen};
use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use hyper::HeaderMap;
use serde_json::{Map, json};
use std::future::poll_fn;
use tokio::net::{TcpListener, TcpStream};

const HEAD_END: &str = "\r\n\r\n";

/// One end of an exchange whose head has been sent or received.
enum Peer {
    Http1(TcpStream),
    Http2 { incoming: RecvStream, outgoing: SendStream<Bytes> },
}

impl Peer {
    async fn send(&mut self, data: &str) {
        match self {
            Self::Http1(stream) => write(stream, &format!("{:x}\r\n{data}\r\n", data.len())).await,
            Self::Http2 { outgoing, .. } => outgoing.send_data(data.to_owned().into(), false).expect("open"),
        }
    }

    async fn receive(&mut self, data: &str) {
        match self {
            Self::Http1(stream) => drop(expect(stream, &format!("{data}\r\n")).await),
            Self::Http2 { incoming, .. } => {
                assert_eq!(in_time(incoming.data()).await.expect("data").expect("open"), data)
            }
        }
    }

    async fn send_end(&mut self) {
        match self {
            Self::Http1(stream) => write(stream, "0\r\nx-sum: 1\r\n\r\n").await,
            Self::Http2 { outgoing, .. } => {
                let trailers = HeaderMap::from_iter([("x-sum".parse().expect("a name"), 1.into())]);
                outgoing.send_trailers(trailers).expect("open");
            }
        }
    }

    /// Whether the body ends with the trailer; `None` if it is aborted.
    async fn receive_end(&mut self) -> Option<bool> {
        match self {
            Self::Http1(stream) => Some(in_time(read_until(stream, HEAD_END)).await?.contains("x-sum: 1")),
            Self::Http2 { incoming, .. } => {
                while let Some(data) = in_time(incoming.data()).await {
                    assert_eq!(data.ok()?, "");
                }
                Some(
                    in_time(incoming.trailers()).await.ok()?.is_some_and(|trailers| trailers["x-sum"] == "1"),
                )
            }
        }
    }
}

enum PendingClient {
    Http1(TcpStream),
    Http2(ResponseFuture, SendStream<Bytes>),
}

enum PendingBackend {
    Http1(TcpStream),
    Http2(RecvStream, SendResponse<Bytes>),
}

/// Sends a POST without a length, and passes 102, 103 and the final head back one by one. Returns the client and the backend.
async fn open(
    front: &TestBalancer,
    listener: &TcpListener,
    (from_http2, to_http2): (bool, bool),
) -> (Peer, Peer) {
    let mut client = if from_http2 {
        let (response, stream) = front.send_http2("POST", "a", true).await;
        PendingClient::Http2(response, stream)
    } else {
        let head = "POST / HTTP/1.1\r\nhost: a\r\nte: trailers\r\ntransfer-encoding: chunked\r\n\r\n";
        PendingClient::Http1(front.send(head).await)
    };
    let mut backend = if to_http2 {
        let (request, responder) = accept_http2(listener).await;
        assert_eq!(request.headers()["te"], "trailers");
        PendingBackend::Http2(request.into_body(), responder)
    } else {
        let mut stream = in_time(listener.accept()).await.expect("a connection").0;
        expect(&mut stream, HEAD_END).await;
        PendingBackend::Http1(stream)
    };
    for status in [102, 103] {
        match &mut backend {
            PendingBackend::Http1(stream) => {
                write(stream, &format!("HTTP/1.1 {status} X\r\nlink: </a>\r\n\r\n")).await
            }
            PendingBackend::Http2(_, responder) => {
                let mut interim = response(status);
                interim.headers_mut().insert("link", "</a>".parse().expect("a value"));
                responder.send_informational(interim).expect("open");
            }
        }
        match &mut client {
            PendingClient::Http1(stream) => {
                let head = expect(stream, HEAD_END).await;
                assert!(
                    head.starts_with(&format!("HTTP/1.1 {status}")) && head.contains("link: </a>"),
                    "{head}"
                );
            }
            PendingClient::Http2(response, _) => {
                let interim = in_time(poll_fn(|context| response.poll_informational(context))).await;
                let interim = interim.expect("an interim response").expect("open");
                assert!(interim.status() == status && interim.headers()["link"] == "</a>", "{interim:?}");
            }
        }
    }
    let backend = match backend {
        PendingBackend::Http1(mut stream) => {
            write(&mut stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n")
                .await;
            Peer::Http1(stream)
        }
        PendingBackend::Http2(incoming, mut responder) => {
            Peer::Http2 { incoming, outgoing: responder.send_response(response(200), false).expect("open") }
        }
    };
    let client = match client {
        PendingClient::Http1(mut stream) => {
            assert!(expect(&mut stream, HEAD_END).await.starts_with("HTTP/1.1 200"));
            Peer::Http1(stream)
        }
        PendingClient::Http2(response, outgoing) => {
            Peer::Http2 { incoming: in_time(response).await.expect("a response").into_body(), outgoing }
        }
    };
    (client, backend)
}

/// Between all versions of HTTP, interim responses, the head and each event pass at once while the request's body still moves.
/// A body that one side breaks off or frames wrongly never looks complete to the other.
#[tokio::test(flavor = "multi_thread")]
async fn streams_pass_without_delay() {
    let front = TestBalancer::start().await;
    for versions in [(false, false), (false, true), (true, false), (true, true)] {
        for breaker in [None, Some("client"), Some("backend")] {
            let (listener, address) = listen().await;
            let pool = json!({"backends": {address: 1}, "http2": versions.1});
            front.configure(routed(Map::from_iter([("a".to_owned(), pool)]))).await;
            let (mut client, mut backend) = open(&front, &listener, versions).await;
            for event in ["data: 1\n\n", "data: 2\n\n"] {
                backend.send(event).await;
                client.receive(event).await;
                client.send(event).await;
                backend.receive(event).await;
            }
            let (breaking, other) = match breaker {
                Some("client") => (&mut client, &mut backend),
                Some(_) => (&mut backend, &mut client),
                None => {
                    client.send_end().await;
                    assert_eq!(backend.receive_end().await, Some(versions == (true, true)), "{versions:?}");
                    backend.send_end().await;
                    assert_eq!(client.receive_end().await, Some(true), "{versions:?}");
                    continue;
                }
            };
            match breaking {
                Peer::Http1(stream) => write(stream, "0 x\r\n\r\n").await,
                Peer::Http2 { outgoing, .. } => outgoing.send_reset(h2::Reason::NO_ERROR),
            }
            assert_eq!(other.receive_end().await, None, "{versions:?} {breaker:?}");
        }
    }
}
