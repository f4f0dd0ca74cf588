//! What backends receive through the balancer: one request for each that a client sent, by either version of HTTP.

use crate::edge::balancer::configure;
use crate::support::{Api, TcpServer, in_time, one_node, serve_http, start_with_service, until};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::HeaderMap;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use std::convert::Infallible;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A body that looks like a request.
const BODY: &str = "GET /second HTTP/1.1\r\nhost: a\r\n\r\n";

/// Each of them claims that the client is 6.6.6.6.
const FORGED: [&str; 4] = ["x_forwarded_for", "x.forwarded.for", "x-forwarded_host", "x-forwarded-server"];

/// Answers with what it received and on which connection; `/switch` with a 101 that the request did not ask for.
async fn echo(request: Request<Incoming>, connection: usize) -> hyper::Result<Response<String>> {
    let (head, body) = request.into_parts();
    if head.uri.path() == "/switch" {
        return Ok(Response::builder()
            .status(101)
            .header("upgrade", "echo")
            .body(String::new())
            .expect("a response"));
    }
    let body = body.collect().await?;
    let fields = format!("{:?} {:?}", head.headers, body.trailers());
    let body = String::from_utf8_lossy(&body.to_bytes()).into_owned();
    Ok(Response::new(json!({"fields": fields, "body": body, "connection": connection}).to_string()))
}

async fn backend(by_http2: bool) -> TcpServer {
    let mut connections = 0;
    TcpServer::start(move |stream| {
        connections += 1;
        serve_http(stream, by_http2, move |request| echo(request, connections))
    })
    .await
}

/// Sends a request that asks to close the connection, and returns the response. The body follows `100 Continue` if the head
/// expects that, so that the balancer has to stream it.
async fn by_http1(address: &str, head: &str, body: &str) -> String {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        if head.contains("100-continue") {
            stream.write_all(format!("{head}connection: close\r\n\r\n").as_bytes()).await?;
            stream.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()]).await?;
            stream.write_all(body.as_bytes()).await?;
        } else {
            stream.write_all(format!("{head}connection: close\r\n\r\n{body}").as_bytes()).await?;
        }
        let mut response = String::new();
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    in_time(exchange).await.expect("answered")
}

fn received(response: &str) -> Value {
    let body = response.split_once("\r\n\r\n").map(|(_, body)| serde_json::from_str(body));
    body.and_then(Result::ok).unwrap_or_else(|| panic!("not the backend's response: {response}"))
}

fn assert_one_honest_request(received: &Value, case: &str) {
    let fields = received["fields"].as_str().expect("text");
    assert_eq!(received["body"], BODY, "{case}: {received}");
    assert!(
        fields.contains(r#""x-forwarded-for": "127.0.0.1""#) && !fields.contains("6.6.6.6"),
        "{case}: {fields}"
    );
}

/// Between all versions of HTTP a body reaches the backend as a body, and no header or trailer forges the client's address. A
/// backend connection is not reused after a body that a backend might have left unread, nor tunnelled without an upgrade.
#[tokio::test(flavor = "multi_thread")]
async fn a_backend_reads_one_request() {
    let (cluster, ports) = start_with_service(one_node(), "balancer").await;
    let (address, one, two) = (ports.address(0), backend(false).await, backend(true).await);
    let config = json!({
        "routes": [{"pool": "one"}, {"host": "two", "pool": "two"}],
        "pools": {"one": {"backends": {&one.address: 1}}, "two": {"backends": {&two.address: 1}, "http2": true}},
    });
    assert_eq!(configure(&cluster, config).await.0, 200);
    until("the balancer knows its routes", async || Api::new(&address).get("/").await.is_success()).await;
    let stream = TcpStream::connect(&address).await.expect("the door is open");
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut client, connection) = handshake.expect("HTTP/2 is spoken");
    let _connection = common::task::spawn(connection);
    let mut by_http2 = async |method: &str, host: &str, path: &str, has_length: bool| {
        let forged: HeaderMap = FORGED
            .iter()
            .map(|name| (name.parse().expect("a name"), "6.6.6.6".parse().expect("a value")))
            .collect();
        let frames = [Frame::data(Bytes::from_static(BODY.as_bytes())), Frame::trailers(forged.clone())];
        let request =
            Request::builder().method(method).uri(format!("http://{host}{path}")).header("host", "6.6.6.6");
        let request = if has_length { request.header("content-length", BODY.len()) } else { request };
        let mut request =
            request.body(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)))).expect("a request");
        request.headers_mut().extend(forged);
        let (head, body) = client.send_request(request).await.expect("answered").into_parts();
        let body = body.collect().await.expect("a whole body").to_bytes();
        format!("HTTP/2 {}\r\n\r\n{}", head.status, String::from_utf8_lossy(&body))
    };

    let forged = FORGED.map(|name| format!("{name}: 6.6.6.6\r\n")).concat();
    let chunks = format!("{:x};a=b\r\n{BODY}\r\n0\r\n{forged}\r\n", BODY.len());
    let length = format!("content-length: {}", BODY.len());
    for (host, method) in [("one", "PUT"), ("one", "GET"), ("two", "PUT"), ("two", "GET")] {
        let mut connections = Vec::new();
        for (framing, body) in [(&*length, BODY), ("transfer-encoding: chunked", &chunks)] {
            for expect in ["", "expect: 100-continue\r\n"] {
                let named = "connection: content-length, transfer-encoding, host, x-forwarded-for";
                let head = format!(
                    "{method} / HTTP/1.1\r\nhost: {host}\r\n{named}\r\n{framing}\r\n{expect}{forged}"
                );
                let received = received(&by_http1(&address, &head, body).await);
                assert_one_honest_request(&received, &head);
                connections.push(received["connection"].as_u64());
            }
        }
        for has_length in [true, false] {
            let received = received(&by_http2(method, host, "/", has_length).await);
            assert_one_honest_request(&received, &format!("HTTP/2 {method} {host} {has_length}"));
            connections.push(received["connection"].as_u64());
        }
        connections.sort_unstable();
        let is_reused = connections.windows(2).any(|pair| pair[0] == pair[1]);
        assert_eq!(is_reused, (host, method) != ("one", "GET"), "{method} {host}: {connections:?}");
    }

    let response = by_http1(&address, "GET /switch HTTP/1.1\r\nhost: one\r\n", "").await;
    assert!(response.starts_with("HTTP/1.1 502"), "{response}");
    let response = by_http1(&address, "CONNECT / HTTP/1.1\r\nhost: one\r\n", "").await;
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
}
