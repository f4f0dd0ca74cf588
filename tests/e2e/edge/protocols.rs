//! The balancer between clients and upstreams that use different HTTP versions.

use crate::edge::balancer::{configure, start};
use crate::edge::proxying::peers::expect;
use crate::support::{Api, TcpServer, serve_http, until};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use std::convert::Infallible;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// Responds with the forwarded client addresses or the cookies; `/empty`, `/same` and `/silent` behave as named.
async fn answer(request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    let through = request.headers().get_all("x-forwarded-for").iter();
    let through: Vec<_> = through.map(|line| String::from_utf8_lossy(line.as_bytes()).into_owned()).collect();
    let answer = Response::builder();
    let text_body = |text: String| Full::new(Bytes::from(text)).boxed_unsync();
    let answer = match request.uri().path() {
        "/cookies" => {
            let cookies = request.headers().get("cookie").map_or(&b""[..], |cookies| cookies.as_bytes());
            answer.body(text_body(String::from_utf8_lossy(cookies).into_owned()))
        }
        "/empty" => answer.status(204).body(text_body(String::new())),
        "/same" => answer.status(304).header("etag", "\"1\"").body(text_body(String::new())),
        "/silent" => {
            let first = stream::iter([Ok(Frame::data(Bytes::from_static(b"and then")))]);
            answer.body(StreamBody::new(first.chain(stream::pending())).boxed_unsync())
        }
        _ => answer.body(text_body(through.join(" | "))),
    };
    Ok(answer.expect("it can be written"))
}

/// Headers and bodies are the same for every combination of HTTP versions: all header lines from proxies in front of the
/// balancer are trusted, bodiless responses have no body, and a stalled response ends.
#[tokio::test(flavor = "multi_thread")]
async fn protocols_are_translated() {
    let (cluster, _registry, ports) = start().await;
    let program = |by_http2| TcpServer::start(move |stream| serve_http(stream, by_http2, answer));
    let (old, new) = (program(false).await, program(true).await);
    let pool =
        |address: &str, http2: bool| json!({"backends": {address: 1}, "http2": http2, "answer_ms": 2000});
    let config = json!({
        "routes": [{"host": "old", "pool": "old"}, {"host": "new", "pool": "new"}],
        "pools": {"old": pool(&old.address, false), "new": pool(&new.address, true)},
        "trusts": ["127.0.0.1"],
    });
    assert_eq!(configure(&cluster, config).await, (200, json!({"revision": 1})));

    // Whom a connection comes from, and whether that is trusted, is settled when it begins.
    let front = Api::new(&ports.address(1));
    until("the balancer knows its routes", async || {
        front.send_with("GET /", &[("host", "old")], "").await.is_success()
    })
    .await;

    // By HTTP/2, to programs of both kinds.
    let stream = TcpStream::connect(ports.address(1)).await.expect("the door is open");
    let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (caller, connection) = shaken.expect("HTTP/2 is spoken");
    common::task::spawn(connection);
    let ask = |host: &str, path: &str| {
        let request = Request::builder().uri(format!("http://{host}{path}"));
        let request =
            request.header("x-forwarded-for", "192.0.2.1, 192.0.2.2").header("x-forwarded-for", "192.0.2.3");
        let request = request.header("cookie", "flotilla_token=fl_a_0; a=b");
        let request = request.body(Empty::<Bytes>::new()).expect("it can be written");
        let mut caller = caller.clone();
        async move { caller.send_request(request).await.expect("answered") }
    };
    for host in ["old", "new"] {
        let received = ask(host, "/").await.into_body().collect().await.expect("whole").to_bytes();
        assert_eq!(received, "192.0.2.1, 192.0.2.2, 192.0.2.3, 127.0.0.1");
        let cookies = ask(host, "/cookies").await.into_body().collect().await.expect("whole").to_bytes();
        assert_eq!(cookies, "a=b", "the console's token is not for programs");
        let mut silent = ask(host, "/silent").await.into_body();
        let first = silent.frame().await.expect("a piece").expect("whole").into_data().expect("data");
        assert_eq!(first, "and then");
        assert!(
            silent.frame().await.expect("an end").is_err(),
            "half an answer is not taken for a whole one"
        );
    }

    // HTTP/1.1 requests share one connection: a client that reads a body where there is none would lose the next response.
    let mut stream = TcpStream::connect(ports.address(1)).await.expect("the door is open");
    for host in ["old", "new"] {
        for (what, status) in [("HEAD /", "200"), ("GET /empty", "204"), ("GET /same", "304")] {
            let request = format!(
                "{what} HTTP/1.1\r\nhost: {host}\r\n\r\nGET / HTTP/1.1\r\nhost: {host}\r\nx-forwarded-for: 192.0.2.9\r\n\r\n"
            );
            stream.write_all(request.as_bytes()).await.expect("written");
            let received = expect(&mut stream, "192.0.2.9, 127.0.0.1").await;
            let heads: Vec<_> = received.split("HTTP/1.1 ").skip(1).collect();
            assert_eq!(heads.len(), 2, "{received}");
            assert!(heads[0].starts_with(status) && heads[0].ends_with("\r\n\r\n"), "{received}");
            assert!(heads[1].starts_with("200"), "{received}");
        }
    }
}
