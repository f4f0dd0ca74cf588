//! Which requests the balancer sends a second time.

use super::peers::{OK, TestBalancer, accept_http2, expect, read_until, refusing, response, routed, write};
use crate::support::{TcpServer, in_time, listen, send_unless_reset, until};
use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

const HEAD_END: &str = "\r\n\r\n";

/// What a backend does once it has read a request.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Hang,
    Close,
    /// It answers the first request of a connection, and closes at the second.
    CloseReused,
    Reset,
    Garbage,
}

async fn fail(mut stream: TcpStream, fault: Fault, started: Arc<AtomicUsize>) {
    while let Some(head) = read_until(&mut stream, HEAD_END).await {
        if head.contains("x-warm") {
            write(&mut stream, OK).await;
            continue;
        }
        started.fetch_add(1, SeqCst);
        match fault {
            Fault::Hang => std::future::pending().await,
            Fault::Close | Fault::CloseReused => {}
            Fault::Reset => stream.set_zero_linger().expect("the option exists"),
            Fault::Garbage => write(&mut stream, "garbage\r\n\r\n").await,
        }
        return;
    }
}

async fn status(
    front: &TestBalancer,
    by_http2: bool,
    (method, host, body): (&str, &str, &'static str),
) -> u16 {
    if !by_http2 {
        return front.ask(method, host, "", body).await[9..12].parse().expect("a status");
    }
    let (response, mut stream) = front.send_http2(method, host, !body.is_empty()).await;
    if !body.is_empty() {
        send_unless_reset(&mut stream, Bytes::from(body), true);
    }
    in_time(response).await.expect("a response").status().as_u16()
}

fn pool(addresses: &[&String]) -> Value {
    let backends: Map<String, Value> =
        addresses.iter().map(|address| ((*address).clone(), json!(1))).collect();
    json!({"backends": backends, "choose": "round-robin"})
}

/// A request that a backend has read is never sent again, whatever its method and its client's protocol: a timeout gives 504 and
/// a broken response 502. Only a request that did not start goes elsewhere.
#[tokio::test(flavor = "multi_thread")]
async fn only_requests_that_did_not_start_are_retried() {
    let front = TestBalancer::start().await;
    let mut cases = Vec::new();
    for fault in [Fault::Hang, Fault::Close, Fault::CloseReused, Fault::Reset, Fault::Garbage] {
        for (method, by_http2) in
            [("GET", false), ("GET", true), ("PUT", false), ("DELETE", true), ("POST", false)]
        {
            let started = Arc::new(AtomicUsize::new(0));
            let start = || {
                let started = started.clone();
                TcpServer::start(move |stream| fail(stream, fault, started.clone()))
            };
            let backends = [start().await, start().await];
            let host = format!("{fault:?}-{method}-{by_http2}").to_lowercase();
            cases.push((host, fault, method, by_http2, started, backends));
        }
    }
    let pools = cases.iter().map(|(host, fault, .., [one, other])| {
        let mut pool = pool(&[&one.address, &other.address]);
        pool["answer_ms"] = json!(if *fault == Fault::Hang { 300 } else { 60_000 });
        (host.clone(), pool)
    });
    front.configure(routed(pools.collect())).await;
    let front = &front;
    join_all(cases.iter().map(async |(host, fault, method, by_http2, started, _)| {
        for _backend in 0..if *fault == Fault::CloseReused { 2 } else { 0 } {
            assert!(front.ask("GET", host, "x-warm: 1\r\n", "").await.ends_with("ok"));
        }
        let expected = if *fault == Fault::Hang { 504 } else { 502 };
        assert_eq!(status(front, *by_http2, (method, host, "")).await, expected, "{host}");
        until("a backend reads the request", async || started.load(SeqCst) > 0).await;
        let counted = front.status().await["pools"][host].clone();
        let failures =
            counted.as_array().expect("a list").iter().filter_map(|backend| backend["failures"].as_u64());
        assert_eq!((started.load(SeqCst), failures.sum::<u64>()), (1, 1), "{host}");
    }))
    .await;
    unsent_requests_go_elsewhere(front).await;
    an_unread_request_survives_a_closed_connection(front).await;
    an_unread_request_survives_a_stopping_backend(front).await;
    declined_streams_are_sent_again(front).await;
}

/// After a refused connection or a connect timeout, a request with a body and a TCP connection reach another backend.
async fn unsent_requests_go_elsewhere(front: &TestBalancer) {
    let healthy = TcpServer::start(async |mut stream| {
        while read_until(&mut stream, "the body").await.is_some() {
            write(&mut stream, OK).await;
        }
    })
    .await;
    let ((_socket, refused), (socket, stalled)) = (refusing(), refusing());
    // The kernel drops handshakes once the backlog is full.
    let _listener = socket.listen(0).expect("it listens");
    let _queued = TcpStream::connect(&stalled).await.expect("one connection fits");
    let mut mixed = pool(&[&healthy.address, &refused, &stalled]);
    mixed["connect_ms"] = json!(300);
    let mut config = routed(Map::from_iter([("mixed".to_owned(), mixed)]));
    config["ports"] = json!({"tcp1": "mixed"});
    front.configure(config).await;
    for by_http2 in [false, true, false, true] {
        assert_eq!(status(front, by_http2, ("POST", "mixed", "the body")).await, 200);
    }
    for _backend in 0..3 {
        let mut stream = TcpStream::connect(&front.tcp_address).await.expect("the port is open");
        write(&mut stream, "the body").await;
        expect(&mut stream, "ok").await;
    }
    let status = front.status().await;
    for failure in ["refused the connection", "did not answer in time"] {
        assert!(status.to_string().contains(failure), "{status}");
    }
}

/// A backend closes a kept-alive connection with the request unread: a GET is repeated on a new connection.
async fn an_unread_request_survives_a_closed_connection(front: &TestBalancer) {
    let (listener, address) = listen().await;
    front.configure(routed(Map::from_iter([("closing".to_owned(), pool(&[&address]))]))).await;
    let backend = async {
        for is_last in [false, true] {
            let mut stream = in_time(listener.accept()).await.expect("a connection").0;
            expect(&mut stream, HEAD_END).await;
            write(&mut stream, OK).await;
            if !is_last {
                assert_eq!(in_time(stream.read_u8()).await.expect("the next request begins"), b'G');
            }
        }
    };
    let client = async {
        let request = "GET / HTTP/1.1\r\nhost: closing\r\n\r\n";
        let mut stream = front.send(&request.repeat(2)).await;
        for _request in 0..2 {
            assert!(expect(&mut stream, "\r\n\r\nok").await.starts_with("HTTP/1.1 200"));
        }
    };
    tokio::join!(backend, client);
}

/// A backend stops with a request unread on a new connection: a GET reaches another backend.
async fn an_unread_request_survives_a_stopping_backend(front: &TestBalancer) {
    let healthy = TcpServer::start(async |mut stream| {
        while read_until(&mut stream, HEAD_END).await.is_some() {
            write(&mut stream, OK).await;
        }
    })
    .await;
    // This socket keeps the port after the listener has closed.
    let (socket, address) = refusing();
    socket.set_reuseaddr(true).expect("the option exists");
    let listener = TcpListener::bind(&address).await.expect("the port can be shared");
    front
        .configure(routed(Map::from_iter([("stopping".to_owned(), pool(&[&address, &healthy.address]))])))
        .await;
    let backend = async {
        let stream = in_time(listener.accept()).await.expect("a connection").0;
        assert_eq!(in_time(stream.peek(&mut [0])).await.expect("the request arrives"), 1);
        drop(listener);
    };
    let client = async {
        for _backend in 0..2 {
            assert_eq!(status(front, false, ("GET", "stopping", "")).await, 200);
        }
    };
    tokio::join!(backend, client);
}

/// A POST that an HTTP/2 backend refuses reaches the next one with its body; one that it merely cancels does not.
async fn declined_streams_are_sent_again(front: &TestBalancer) {
    for (reason, expected) in [(h2::Reason::REFUSED_STREAM, 200), (h2::Reason::CANCEL, 502)] {
        let ((one, first), (other, second)) = (listen().await, listen().await);
        let mut both = pool(&[&first, &second]);
        both["http2"] = json!(true);
        front.configure(routed(Map::from_iter([("grpc".to_owned(), both)]))).await;
        let attempts = AtomicUsize::new(0);
        let backend = async |listener| {
            let (request, mut responder) = accept_http2(listener).await;
            let mut body = request.into_body();
            assert_eq!(in_time(body.data()).await.expect("data").expect("no error"), "the body");
            match attempts.fetch_add(1, SeqCst) {
                0 => responder.send_reset(reason),
                _ => drop(responder.send_response(response(200), true).expect("the stream is open")),
            }
            std::future::pending::<u16>().await
        };
        let answered = tokio::select! {
            status = status(front, true, ("POST", "grpc", "the body")) => status,
            never = backend(&one) => never,
            never = backend(&other) => never,
        };
        assert_eq!((answered, attempts.load(SeqCst)), (expected, if expected == 200 { 2 } else { 1 }));
    }
}
