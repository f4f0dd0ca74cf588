//! Listeners, on real local sockets.

use crate::network::Network;
use crate::rig::{Node, connect_and_send, listening, read_to_end};
use axum::body::Body;
use axum::routing::get;
use futures_util::stream;
use service_host::{Connection, Failure, Host, Listener, ListenerSettings, Parts, Right, Task};
use std::time::Duration;
use test_support::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// Echoes each line, then sends a goodbye.
async fn echo(_host: Host, mut connection: Connection) -> Result<(), Failure> {
    while let Some(line) = connection.line().await? {
        assert_ne!(line, "panic");
        connection.write_all(format!("<{line}>").as_bytes()).await?;
    }
    connection.write_all(b"bye").await?;
    Ok(())
}

async fn node(bounds: impl FnOnce(&mut ListenerSettings)) -> (Node, String) {
    let settings = listening("127.0.0.1:0", bounds);
    let parts = |_: &Host| Parts::new().listener(Listener::tcp("lines", Right::Write, echo));
    let node = Node::new(&Network::calm(), 1, settings, parts).await;
    node.services.start().await;
    let address = node.address("lines").await;
    (node, address)
}

/// Lines arrive whole however they are split, and the last response arrives even while the client keeps sending.
#[tokio::test]
async fn lines_come_whole() {
    let (_node, address) = node(|_| {}).await;
    let mut stream = connect_and_send(&address, b"one\r\ntw").await;
    stream.write_all("o\n\nü\nhalf".as_bytes()).await.expect("done");
    stream.shutdown().await.expect("done");
    assert_eq!(read_to_end(stream).await, "<one><two><><ü>bye");
}

/// An overlong or non-UTF-8 line, a browser's request, a timeout or a panic closes only its own connection.
#[tokio::test]
async fn connections_fail_independently() {
    let (node, address) = node(|bounds| {
        bounds.message_bytes_max = 12;
        bounds.message_timeout_ms = 300;
    })
    .await;
    let mut good = connect_and_send(&address, b"early\n").await;
    for bad in [
        &b"1234567890123\n"[..],
        b"12345678901234567890",
        b"\xff\n",
        b"panic\n",
        b"",
        b"slow",
        b"/ HTTP/1.1\r\n",
    ] {
        assert_eq!(read_to_end(connect_and_send(&address, bad).await).await, "", "{bad:?}");
    }
    good.write_all(b"late\n").await.expect("done");
    good.shutdown().await.expect("done");
    assert_eq!(read_to_end(good).await, "<early><late>bye");
    let part = node.part("lines");
    assert_eq!((part.state, part.failures), ("running", 0));
}

/// Connections over the limit are rejected and counted.
#[tokio::test]
async fn connections_are_limited() {
    let (node, address) = node(|bounds| bounds.connections_max = 1).await;
    let first = connect_and_send(&address, b"").await;
    eventually("it has its place", async || (node.part("lines").connections == 1).then_some(())).await;
    let mut second = TcpStream::connect(&address).await.expect("done");
    assert_eq!(second.read(&mut [0]).await.expect("done"), 0);
    assert_eq!(node.part("lines").refused, 1);
    drop(first);
    eventually("its place is free", async || (node.part("lines").connections == 0).then_some(())).await;
}

/// At shutdown the service can still write to its clients.
#[tokio::test]
async fn a_stop_is_gentle() {
    let (node, address) = node(|_| {}).await;
    let mut stream = connect_and_send(&address, b"one\n").await;
    let mut answer = [0; 5];
    stream.read_exact(&mut answer).await.expect("done");
    let ((), left) = tokio::join!(node.services.stop(Duration::from_secs(5)), read_to_end(stream));
    assert_eq!((&answer, left.as_str()), (b"<one>", "bye"));
    TcpStream::connect(&address).await.expect_err("the listener is closed");
}

/// At shutdown, no connection sees the end of a task on which it depends.
#[tokio::test]
async fn tasks_outlive_connections() {
    static HELD_BY_TASK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    async fn hold(_host: Host) -> Result<(), Failure> {
        let _held = HELD_BY_TASK.lock().await;
        std::future::pending().await
    }
    async fn serve(_host: Host, mut connection: Connection) -> Result<(), Failure> {
        connection.write_all(b"+").await?;
        drop(HELD_BY_TASK.lock().await);
        Ok(connection.write_all(b"the task has ended").await?)
    }
    let parts = |_: &Host| {
        Parts::new().task(Task::on_every_node("hold", hold).survive_pauses()).listener(Listener::tcp(
            "lines",
            Right::Write,
            serve,
        ))
    };
    let node = Node::new(&Network::calm(), 1, listening("127.0.0.1:0", |_| {}), parts).await;
    node.services.start().await;
    eventually("the task runs", async || HELD_BY_TASK.try_lock().is_err().then_some(())).await;
    let mut stream = connect_and_send(&node.address("lines").await, b"").await;
    stream.read_u8().await.expect("done");
    let ((), left) = tokio::join!(node.services.stop(Duration::from_secs(5)), read_to_end(stream));
    assert_eq!(left, "");
}

/// A reply goes to the datagram's source, and an oversized datagram is dropped.
#[tokio::test]
async fn datagrams_are_answered() {
    let settings = listening("beats=127.0.0.1:0", |bounds| bounds.message_bytes_max = 4);
    let parts = |_: &Host| {
        let beats = Listener::udp("beats", Right::Write, async |_, datagram| {
            datagram.reply(&datagram.bytes.repeat(2)).await?;
            Ok(())
        });
        Parts::new().listener(beats).listener(Listener::tcp("closed", Right::Write, echo))
    };
    let node = Node::new(&Network::calm(), 1, settings, parts).await;
    node.services.start().await;
    let address = node.address("beats").await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("done");
    for datagram in [&b"12345"[..], b"1234"] {
        socket.send_to(datagram, &address).await.expect("done");
    }
    let mut answer = [0; 9];
    let (bytes, _) = socket.recv_from(&mut answer).await.expect("done");
    assert_eq!(&answer[..bytes], b"12341234");
    assert_eq!((node.part("beats").refused, node.part("closed").state), (1, "waiting"));
}

/// An HTTP listener answers a stalled body with a status that its clients retry.
#[tokio::test]
async fn stalled_bodies_may_be_retried() {
    let router = || axum::Router::new().route("/", axum::routing::put(async |body: String| body));
    let parts = move |_: &Host| Parts::new().listener(Listener::http("http", Right::Write, router()));
    let settings = listening("127.0.0.1:0", |bounds| bounds.message_timeout_ms = 300);
    let node = Node::new(&Network::calm(), 1, settings, parts).await;
    node.services.start().await;
    let request = b"PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nhalf";
    let answer = read_to_end(connect_and_send(&node.address("http").await, request).await).await;
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
}

const SILENCE_MS: u64 = 300;

/// An HTTP listener whose responses keep their clients waiting.
async fn slow_http_node(message_timeout_ms: u64) -> (Node, String) {
    let router = || {
        axum::Router::new()
            .route("/never", get(std::future::pending::<()>))
            .route("/silent", get(async || Body::from_stream(stream::pending::<std::io::Result<String>>())))
            .route("/late", get(async || tokio::time::sleep(Duration::from_millis(2 * SILENCE_MS)).await))
    };
    let parts = move |_: &Host| Parts::new().listener(Listener::http("http", Right::Write, router()));
    let settings = listening("127.0.0.1:0", |bounds| bounds.message_timeout_ms = message_timeout_ms);
    let node = Node::new(&Network::calm(), 1, settings, parts).await;
    node.services.start().await;
    let address = node.address("http").await;
    (node, address)
}

/// A request that waits and a stream that sends nothing both end after their client has left.
#[tokio::test]
async fn silent_responses_end_with_their_clients() {
    let (node, address) = slow_http_node(SILENCE_MS).await;
    for path in ["/never", "/silent"] {
        let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\n\r\n");
        let mut client = connect_and_send(&address, request.as_bytes()).await;
        eventually("it has its place", async || (node.part("http").connections == 1).then_some(())).await;
        client.shutdown().await.expect("done");
        eventually("its place is free", async || (node.part("http").connections == 0).then_some(())).await;
    }
}

/// A client that stays gets its late response, and the request that it has sent ahead is not lost.
#[tokio::test]
async fn late_responses_keep_pipelined_requests() {
    let (_node, address) = slow_http_node(SILENCE_MS).await;
    // More than the server's first read takes.
    let padding = "x".repeat(12 << 10);
    let head = "GET /late HTTP/1.1\r\nhost: a\r\n";
    let requests = format!("{head}\r\n{head}padding: {padding}\r\nconnection: close\r\n\r\n");
    let answers = read_to_end(connect_and_send(&address, requests.as_bytes()).await).await;
    assert_eq!(answers.matches("HTTP/1.1 200").count(), 2, "{answers}");
}

/// A client that half-closes gets a response that begins within the message timeout.
#[tokio::test]
async fn half_closed_clients_are_answered() {
    let (_node, address) = slow_http_node(60_000).await;
    let mut client = connect_and_send(&address, b"GET /late HTTP/1.1\r\nhost: a\r\n\r\n").await;
    client.shutdown().await.expect("done");
    let answer = read_to_end(client).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

/// An HTTP port answers a known ACME challenge in every mode, and treats other requests as its mode says.
#[tokio::test]
async fn challenges_are_answered_in_every_mode() {
    for (mode, otherwise) in [
        ("", "from the service"),
        ("/plaintext", "from the service"),
        ("/redirect", "location: https://shop.test/.well-known/acme-challenge/other\r\n"),
        ("/terminate", "https_required"),
    ] {
        let parts = |host: &Host| {
            host.set_acme_responder(Box::new(|domain, token| {
                assert_eq!(domain, "shop.test");
                Box::pin(async move { (token == "known").then(|| "proof".to_owned()) })
            }));
            // Only base64url reaches the responder.
            let accepted = String::from_iter((0..=u8::MAX).map(char::from).filter(|letter| {
                let path = format!("/.well-known/acme-challenge/a{letter}a");
                host.look_up_acme_challenge("GET", "shop.test:80", &path).is_some()
            }));
            assert_eq!(accepted, "-0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz");
            let router = axum::Router::new().route("/{*path}", get("from the service"));
            Parts::new().listener(Listener::http("http", Right::Read, router))
        };
        let node =
            Node::new(&Network::calm(), 1, listening(&format!("127.0.0.1:0{mode}"), |_| {}), parts).await;
        node.services.start().await;
        for (token, expected) in [("known", "\r\n\r\nproof"), ("other", otherwise)] {
            let mut stream = connect_and_send(&node.address("http").await, b"GET /.well-").await;
            let rest = format!(
                "known/acme-challenge/{token} HTTP/1.1\r\nhost: shop.test\r\nconnection: close\r\n\r\n"
            );
            stream.write_all(rest.as_bytes()).await.expect("done");
            let response = read_to_end(stream).await;
            assert!(response.contains(expected), "{mode}: {response}");
        }
    }
}

/// A port stays closed if its protocol cannot have the mode, rather than serve in plaintext.
#[tokio::test]
async fn a_meaningless_mode_keeps_the_port_closed() {
    for listen in ["127.0.0.1:0/redirect", "127.0.0.1:0/passthrough"] {
        let parts = |_: &Host| Parts::new().listener(Listener::tcp("lines", Right::Write, echo));
        let node = Node::new(&Network::calm(), 1, listening(listen, |_| {}), parts).await;
        node.services.start().await;
        let has_advice = async || format!("{:?}", node.part("lines")).contains("/terminate").then_some(());
        eventually("the status names the modes that work", has_advice).await;
    }
}
