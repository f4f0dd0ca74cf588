//! Paths beside the node's own: whole answers, streams, and other protocols.

use crate::Stand;
use crate::wire::{Answer, Wire, patiently};
use access::{BudgetHolder, FairBudget};
use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use axum::routing::{get, post};
use bytes::Bytes;
use futures_util::stream;
use hyper_util::rt::TokioIo;
use kvserver_http::http::{Config as HttpConfig, DrainOutcome};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

/// Longer than an idle timeout of these tests, by far.
const REST: Duration = Duration::from_millis(900);

fn hasty() -> HttpConfig {
    HttpConfig { idle_timeout_ms: 200, body_read_timeout_ms: 50, ..HttpConfig::default() }
}

/// A router whose `/words` streams what is sent to the latest channel, one per request, as events or, under `/lines`, as
/// text. A channel closes when its reader is gone.
fn talker() -> (Router, Arc<Mutex<Vec<mpsc::Sender<Bytes>>>>) {
    let senders = Arc::new(Mutex::new(Vec::new()));
    let says = |kind: &'static str| {
        let senders = Arc::clone(&senders);
        get(async move || {
            let (sender, receiver) = mpsc::channel(1);
            senders.lock().unwrap().push(sender);
            let next = |mut receiver: mpsc::Receiver<Bytes>| async move {
                receiver.recv().await.map(|word| (Ok::<_, Infallible>(word), receiver))
            };
            let words = Body::from_stream(stream::unfold(receiver, next));
            Response::builder().header("content-type", kind).body(words).unwrap()
        })
    };
    let router = Router::new().route("/words", says("text/event-stream")).route("/lines", says("text/plain"));
    (router, senders)
}

/// Upgrades the connection and echoes until the input ends.
pub(crate) async fn echo(mut request: Request) -> Response {
    let switched = hyper::upgrade::on(&mut request);
    common::task::spawn(async move {
        let mut line = TokioIo::new(switched.await.unwrap());
        let mut scratch = [0; 64];
        while let Ok(read @ 1..) = line.read(&mut scratch).await {
            line.write_all(&scratch[..read]).await.unwrap();
        }
    });
    let response = Response::builder().status(101).header("connection", "upgrade").header("upgrade", "echo");
    response.body(Body::empty()).unwrap()
}

pub(crate) const SWITCH: &[(&str, &str)] = &[("connection", "upgrade"), ("upgrade", "echo")];

pub(crate) async fn open(stand: &Stand, line: &str, headers: &[(&str, &str)]) -> (Wire, String) {
    let mut wire = Wire::connect(stand.address).await;
    wire.send(Wire::request(line, headers, b"")).await;
    let head = wire.until("\r\n\r\n").await;
    (wire, head)
}

/// A mounted path is served like the node's own, under the same id and with its pattern for a name; the node's own paths
/// win, and what no router has is unknown.
#[tokio::test]
async fn mounted_routes_are_served_like_built_in_ones() {
    let greet = async |Path(name): Path<String>, headers: HeaderMap| {
        format!("{name} {}", headers["flotilla-request-id"].to_str().unwrap())
    };
    let hidden = get(async || "never seen");
    let router = Router::new().route("/hello/{name}", get(greet)).route("/healthz", hidden);
    let stand = Stand::mounting(HttpConfig::default(), router).await;
    let id = "00112233445566778899aabbccddeeff";
    let greeted = stand.ask("GET /hello/ann", &[("flotilla-request-id", id)], b"").await;
    assert_eq!((greeted.status, greeted.body), (200, format!("ann {id}").into_bytes()));
    let named = |answer: &Answer| answer.header("flotilla-request-id").unwrap().to_owned();
    assert_eq!(named(&stand.ask("GET /hello/bob", &[("x-request-id", id)], b"").await), id);
    assert_eq!(named(&stand.ask("GET /hello/bob", &[], b"").await).len(), 32);
    assert_eq!(stand.ask("GET /healthz", &[], b"").await.body, b"ok\n");
    assert_eq!(stand.ask("PUT /v1/kv/k", &[], b"x").await.status, 201);
    let unknown = stand.ask("GET /hello", &[], b"").await;
    assert_eq!((unknown.status, &unknown.code()[..]), (404, "unknown_path"));
    let page = String::from_utf8(stand.ask("GET /metrics", &[], b"").await.body).unwrap();
    for line in [
        r#"flotilla_http_requests_total{route="/hello/{name}",method="GET",status="200"} 3"#,
        r#"flotilla_http_requests_total{route="unknown",method="GET",status="404"} 1"#,
        r#"flotilla_http_request_seconds_count{route="/hello/{name}"} 3"#,
    ] {
        assert!(page.lines().any(|found| found == line), "{line}\n{page}");
    }
}

/// A page of another site reaches no mounted path either, and no other protocol by it.
#[tokio::test]
async fn pages_of_other_sites() {
    let (router, senders) = talker();
    let router = router.route("/echo", get(echo));
    let stand = Stand::mounting(HttpConfig::default(), router).await;
    let page = ("origin", "https://evil.example");
    for (line, headers) in [("GET /words", &[page][..]), ("GET /echo", &[page, SWITCH[0], SWITCH[1]])] {
        let refused = stand.ask(line, headers, b"").await;
        assert_eq!((refused.status, &refused.code()[..]), (403, "other_site"), "{line}");
    }
    let mut wire = Wire::connect(stand.address).await;
    wire.send("GET /words HTTP/1.1\r\nhost: evil.example\r\n\r\n").await;
    assert_eq!(wire.answer(false).await.code(), "host_not_allowed");
    assert!(senders.lock().unwrap().is_empty());
    let own = [("origin", "http://test"), SWITCH[0], SWITCH[1]];
    assert!(open(&stand, "GET /echo", &own).await.1.starts_with("HTTP/1.1 101"));
}

/// A body that is too large or does not come is not waited for, and its sender gets an answer.
#[tokio::test]
async fn bodies_are_bounded() {
    let router = Router::new().route("/count", post(async |body: Bytes| body.len().to_string()));
    let stand = Stand::mounting(HttpConfig::default(), router.clone()).await;
    assert_eq!(stand.ask("POST /count", &[], &[7; 2 << 20]).await.body, b"2097152");
    assert_eq!(stand.ask("POST /count", &[], &[7; 3 << 20]).await.status, 413);
    let stand = Stand::mounting(hasty(), router).await;
    let mut slow = Wire::connect(stand.address).await;
    slow.send("POST /count HTTP/1.1\r\nhost: test\r\ncontent-length: 10\r\n\r\nhalf").await;
    let answer = slow.answer(false).await;
    assert_eq!((answer.status, answer.header("connection")), (408, Some("close")));
    assert_eq!(answer.json()["retryable"], true);
    slow.closed().await;
}

/// A stream that is quiet for longer than the idle timeout stays open, and so does its connection afterwards.
#[tokio::test]
async fn quiet_streams_outlast_the_idle_timeout() {
    let (router, senders) = talker();
    let router = router.route("/echo", get(echo));
    let stand = Stand::mounting(hasty(), router).await;
    let (mut words, head) = open(&stand, "GET /words", &[]).await;
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("flotilla-request-id: "), "{head}");
    let (mut line, _) = open(&stand, "GET /echo", SWITCH).await;
    for word in ["one", "two"] {
        tokio::time::sleep(REST).await;
        let sender = senders.lock().unwrap()[0].clone();
        sender.send(Bytes::from(word)).await.unwrap();
        words.until(&format!("{word}\r\n")).await;
        line.send(word).await;
        assert_eq!(line.until(word).await, word);
    }
    let page = String::from_utf8(stand.ask("GET /metrics", &[], b"").await.body).unwrap();
    assert!(page.contains("flotilla_http_streams 2\n"), "{page}");
    senders.lock().unwrap().clear();
    words.until("0\r\n\r\n").await;
    assert_eq!(words.ask("GET /healthz", &[], b"").await.status, 200);
}

/// A stream that was idle delivers chunks of any size in order, skips empty ones, and is followed by the response to a
/// request that came with it. A client that asked to close, or that knows no chunks, is served as it asked.
#[tokio::test]
async fn idle_streams_resume() {
    let (router, senders) = talker();
    let stand = Stand::mounting(HttpConfig::default(), router).await;
    let mut wire = Wire::connect(stand.address).await;
    wire.send([Wire::request("GET /words", &[], b""), Wire::request("GET /healthz", &[], b"")].concat())
        .await;
    wire.until("\r\n\r\n").await;
    let sender = senders.lock().unwrap().pop().unwrap();
    let words: Vec<String> = [1, 0, 300, 8 << 20, 2].into_iter().map(|length| "w".repeat(length)).collect();
    let chunks = words.iter().filter(|word| !word.is_empty());
    let expected: String = chunks.map(|word| format!("{:X}\r\n{word}\r\n", word.len())).collect();
    common::task::spawn(async move {
        for word in words {
            sender.send(word.into()).await.unwrap();
        }
    });
    assert!(wire.exactly(expected.len()).await == expected.as_bytes());
    assert_eq!(wire.exactly(5).await, b"0\r\n\r\n");
    assert_eq!(wire.answer(false).await.body, b"ok\n");
    for (rest, expected) in [("1.1\r\nconnection: close", "3\r\none\r\n0\r\n\r\n"), ("1.0", "one")] {
        let mut wire = Wire::connect(stand.address).await;
        wire.send(format!("GET /words HTTP/{rest}\r\nhost: test\r\n\r\n")).await;
        wire.until("\r\n\r\n").await;
        let sender = senders.lock().unwrap().pop().unwrap();
        sender.send("one".into()).await.unwrap();
        drop(sender);
        assert_eq!(wire.exactly(expected.len()).await, expected.as_bytes());
        wire.closed().await;
    }
}

/// A client's departure from a quiet stream is noticed even if it had sent further requests, with the first or after it.
#[tokio::test]
async fn pipelined_requests_hide_no_disconnect() {
    let (router, senders) = talker();
    let stand = Stand::mounting(HttpConfig::default(), router).await;
    let mut wire = Wire::connect(stand.address).await;
    let next = Wire::request("GET /healthz", &[], b"");
    wire.send([Wire::request("GET /words", &[], b""), next.clone()].concat()).await;
    wire.until("\r\n\r\n").await;
    wire.send(next).await;
    drop(wire);
    let sender = senders.lock().unwrap().pop().unwrap();
    patiently(sender.closed()).await;
}

/// A client that does not read a stream loses it, and the handler is notified, as it is when a client leaves a quiet stream.
#[tokio::test]
async fn streams_are_read_or_end() {
    let (router, senders) = talker();
    let stand = Stand::mounting(hasty(), router).await;
    let (deaf, _) = open(&stand, "GET /lines", &[]).await;
    let sender = senders.lock().unwrap()[0].clone();
    let flood = async { while sender.send(vec![b'x'; 1 << 20].into()).await.is_ok() {} };
    patiently(flood).await;
    let (gone, _) = open(&stand, "GET /words", &[]).await;
    let sender = senders.lock().unwrap()[1].clone();
    assert!(!sender.is_closed());
    drop(gone);
    patiently(sender.closed()).await;
    let page = String::from_utf8(stand.ask("GET /metrics", &[], b"").await.body).unwrap();
    assert!(page.contains("flotilla_http_answers_timed_out_total 1\n"), "{page}");
    drop(deaf);
}

/// Shutdown waits for no stream: events and text are aborted so that they do not look complete, and
/// an upgraded connection closes.
#[tokio::test]
async fn streams_end_with_the_front_end() {
    let (router, stream_senders) = talker();
    let router = router.route("/echo", get(echo));
    let stand = Stand::mounting(HttpConfig::default(), router).await;
    let (mut words, _) = open(&stand, "GET /words", &[]).await;
    let (mut lines, _) = open(&stand, "GET /lines", &[]).await;
    let (mut line, _) = open(&stand, "GET /echo", SWITCH).await;
    let senders = stream_senders.lock().unwrap().clone();
    let drained = patiently(stand.server.shutdown(Duration::from_secs(3_600))).await;
    assert_eq!(drained, DrainOutcome::All);
    words.closed().await;
    lines.closed().await;
    line.closed().await;
    for sender in senders {
        patiently(sender.closed()).await;
    }
}

/// The streams of a caller take half of the connections at most: there is always one for keys.
#[tokio::test]
async fn streams_leave_room() {
    let (router, senders) = talker();
    let config = HttpConfig { connections_max: 4, ..HttpConfig::default() };
    let stand = Stand::mounting(config, router).await;
    let first = open(&stand, "GET /words", &[]).await;
    let _second = open(&stand, "GET /words", &[]).await;
    let refused = stand.ask("GET /words", &[], b"").await;
    assert_eq!((refused.status, &refused.code()[..]), (429, "overloaded"));
    assert_eq!(stand.ask("PUT /v1/kv/k", &[], b"x").await.status, 201);
    drop(first);
    let left = senders.lock().unwrap()[0].clone();
    patiently(left.closed()).await;
    let again = async { while stand.ask("GET /words", &[], b"").await.status != 200 {} };
    patiently(again).await;
}

/// A stream that fails delivers what came before the failure, and no last chunk.
#[tokio::test]
async fn failed_streams_break_off() {
    let failing = async || Body::from_stream(stream::iter([Ok("one"), Err("it failed")]));
    let stand =
        Stand::mounting(HttpConfig::default(), Router::new().route("/", get(failing).post(failing))).await;
    for line in ["GET /", "POST /"] {
        let (mut wire, _) = open(&stand, line, &[]).await;
        assert_eq!(wire.exactly(8).await, b"3\r\none\r\n");
        wire.closed().await;
    }
}

/// An upgraded connection whose client stalls is closed for a request that needs its memory.
#[tokio::test]
async fn stalled_upgrades_give_way() {
    let budget = FairBudget::new("test", 1);
    let shared = Arc::clone(&budget);
    let flood = async move |mut request: Request| {
        let memory = shared.try_reserve(request.extensions().get().unwrap(), 1).unwrap();
        let switched = hyper::upgrade::on(&mut request);
        common::task::spawn(async move {
            let (_memory, mut line) = (memory, TokioIo::new(switched.await.unwrap()));
            while line.write_all(&[7; 1 << 16]).await.is_ok() {}
        });
        (StatusCode::SWITCHING_PROTOCOLS, [SWITCH[0], SWITCH[1]])
    };
    let stand = Stand::mounting(HttpConfig::default(), Router::new().route("/", get(flood))).await;
    let _deaf = open(&stand, "GET /", SWITCH).await;
    drop(patiently(budget.reserve(&BudgetHolder::default(), 1..=1)).await);
}
