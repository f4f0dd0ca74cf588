//! Routes: the checks before a handler runs, and error responses.

use crate::network::Network;
use crate::rig::Node;
use axum::Extension;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Path, State};
use axum::http::{Method, Request, StatusCode};
use axum::response::Response;
use futures_util::stream;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use service_host::{BODY_BYTES_MAX, Caller, Host, JsonBody, Parts, Problem, Right, Routes, Settings};
use std::convert::Infallible;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tower_service::Service;

async fn node(routes: impl Fn() -> Routes + Send + Sync + 'static) -> Node {
    let parts =
        move |_: &Host| Parts::new().routes(routes()).site(Routes::new().get("/", Right::Read, "home"));
    Node::new(&Network::calm(), 1, Settings::default(), parts).await
}

async fn ask(node: &Node, method: Method, path: &str, body: Body) -> (StatusCode, String) {
    let request = Request::builder().method(method).uri(path).body(body).expect("done");
    let response = node.router.clone().call(request).await.expect("done");
    let status = response.status();
    let body = to_bytes(response.into_body(), 1 << 20).await.expect("done");
    (status, String::from_utf8(body.to_vec()).expect("done"))
}

/// Handlers are given the host, the caller and the path's parts; one path has several methods, and the site is at the root.
#[tokio::test]
async fn handlers_are_given_what_they_need() {
    async fn get(
        State(host): State<Host>,
        Extension(caller): Extension<Caller>,
        room: Path<String>,
    ) -> String {
        format!("{} {caller:?} {}", host.name(), *room)
    }
    let routes = || {
        Routes::new()
            .get("/rooms/{room}", Right::Read, get)
            .put("/rooms/{room}", Right::Write, async |body: Bytes| body)
            .get("/", Right::Read, "all")
    };
    let node = node(routes).await;
    let got = async |path| ask(&node, Method::GET, path, Body::empty()).await.1;
    assert_eq!(got("/v1/madeup/rooms/7").await, "madeup Anybody 7");
    assert_eq!((got("/v1/madeup").await.as_str(), got("/").await.as_str()), ("all", "home"));
    assert!(got("/v1/services").await.contains("\"parts\":[]"));
    let put = ask(&node, Method::PUT, "/v1/madeup/rooms/7", Body::from("x")).await;
    assert_eq!(put, (StatusCode::OK, "x".to_owned()));
}

/// A body that is too long is refused before it is held, whether it says its length or not, and a route may take longer
/// ones.
#[tokio::test]
async fn bodies_are_bounded() {
    let length = async |body: Bytes| body.len().to_string();
    let routes = move || {
        let routes = Routes::new().post("/short", Right::Write, length);
        routes.post("/long", Right::Write, length).body_bytes_max(4 * BODY_BYTES_MAX)
    };
    let node = node(routes).await;
    let bytes = vec![b'x'; 3 * BODY_BYTES_MAX];
    let chunks = stream::iter(
        bytes.chunks(1 << 16).map(|chunk| Ok::<_, Infallible>(chunk.to_vec())).collect::<Vec<_>>(),
    );
    for (body, why) in [
        (Body::from(bytes.clone()), "body of 3145728 bytes exceeds the limit of 1048576"),
        (Body::from_stream(chunks), "body exceeds the limit of 1048576"),
    ] {
        let (status, problem) = ask(&node, Method::POST, "/v1/madeup/short", body).await;
        assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE);
        assert!(problem.contains("\"code\":\"payload_too_large\"") && problem.contains(why), "{problem}");
    }
    let taken = ask(&node, Method::POST, "/v1/madeup/long", Body::from(bytes)).await;
    assert_eq!(taken, (StatusCode::OK, "3145728".to_owned()));
}

/// Errors from a service, an extractor or a panic become problem documents; a panic fails only its request.
#[tokio::test]
async fn errors_are_problems() {
    async fn lost() -> Problem {
        Problem::not_found("no such room: 7")
    }
    async fn panics(body: Bytes) -> &'static str {
        assert!(body.is_empty(), "on purpose");
        "fine"
    }
    let routes = || {
        let routes = Routes::new().get("/lost", Right::Read, lost).get(
            "/{number}",
            Right::Read,
            async |_: Path<u8>| "",
        );
        routes.post("/", Right::Write, panics)
    };
    let node = node(routes).await;
    let (status, problem) = ask(&node, Method::GET, "/v1/madeup/lost", Body::empty()).await;
    let golden = r#"{"type":"urn:flotilla:error:not_found","title":"Not Found","status":404,"detail":"no such room: 7","code":"not_found","retryable":false,"outcome":"none"}"#;
    assert_eq!((status, problem.as_str()), (StatusCode::NOT_FOUND, golden));
    let (status, problem) = ask(&node, Method::GET, "/v1/madeup/x", Body::empty()).await;
    assert!(status == StatusCode::BAD_REQUEST && problem.contains("\"code\":\"bad_request\""), "{problem}");
    let (status, problem) = ask(&node, Method::POST, "/v1/madeup", Body::from("x")).await;
    assert!(
        status == StatusCode::INTERNAL_SERVER_ERROR && problem.contains("\"outcome\":\"unknown\""),
        "{problem}"
    );
    let (status, text) = ask(&node, Method::POST, "/v1/madeup", Body::empty()).await;
    assert_eq!((status, text.as_str()), (StatusCode::OK, "fine"));
    let (status, problem) = ask(&node, Method::DELETE, "/v1/madeup", Body::empty()).await;
    assert!(
        status == StatusCode::METHOD_NOT_ALLOWED && problem.contains("this path has the methods POST"),
        "{problem}"
    );
    let (status, problem) = ask(&node, Method::PUT, "/v1/madeup/no/such", Body::empty()).await;
    assert!(status == StatusCode::NOT_FOUND && problem.contains("\"code\":\"unknown_path\""), "{problem}");
}

/// A disabled service's response names the setting that enables it.
#[tokio::test]
async fn a_service_that_is_off_says_so() {
    let off = Settings { is_enabled: false, ..Settings::default() };
    let node = Node::new(&Network::calm(), 1, off, |_: &Host| Parts::new()).await;
    for (method, path) in [(Method::POST, "/v1/madeup/topics/t"), (Method::GET, "/v1/madeup")] {
        let (status, problem) = ask(&node, method, path, Body::empty()).await;
        assert!(
            status == StatusCode::NOT_FOUND && problem.contains("\"code\":\"unknown_path\""),
            "{problem}"
        );
        assert!(problem.contains("services.madeup.enabled = true"), "{problem}");
    }
}

/// A handler may go on in another protocol than HTTP, as WebSockets do.
#[tokio::test]
async fn protocols_are_switched() {
    async fn echo(mut request: Request<Body>) -> Response {
        let switched = hyper::upgrade::on(&mut request);
        common::task::spawn(async move {
            let mut line = TokioIo::new(switched.await.expect("switched"));
            let mut word = [0; 4];
            line.read_exact(&mut word).await.expect("done");
            line.write_all(&word).await.expect("done");
        });
        let response = Response::builder().status(101).header("connection", "upgrade");
        response.header("upgrade", "echo").body(Body::empty()).expect("done")
    }
    let node = node(|| Routes::new().get("/echo", Right::Read, echo)).await;
    let router = node.router.clone();
    let (mut near, far) = duplex(1 << 10);
    let serve = service_fn(move |request: Request<hyper::body::Incoming>| router.clone().call(request));
    let serving = http1::Builder::new().serve_connection(TokioIo::new(far), serve).with_upgrades();
    let talking = async {
        let switch =
            "GET /v1/madeup/echo HTTP/1.1\r\nhost: n1\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n";
        near.write_all(switch.as_bytes()).await.expect("done");
        near.write_all(b"word").await.expect("done");
        let mut received = String::new();
        near.read_to_string(&mut received).await.expect("done");
        received
    };
    let (served, received) = tokio::join!(serving, talking);
    served.expect("done");
    assert!(received.starts_with("HTTP/1.1 101") && received.ends_with("\r\n\r\nword"), "{received}");
}

/// A problem never makes a write's outcome sound better, and is retryable only if the request had no effect.
#[test]
fn outcomes_are_kept() {
    use proto::{FailureOutcome, Version};
    let answered = |error: client::Error| {
        let problem = Problem::from(error);
        (problem.status.as_u16(), problem.retryable, problem.outcome)
    };
    let unavailable = client::Error::Unavailable { attempts: 1, last: String::new() };
    assert_eq!(answered(unavailable), (503, true, FailureOutcome::None));
    let indeterminate = client::Error::Indeterminate { attempts: 1, last: String::new() };
    assert_eq!(answered(indeterminate), (504, false, FailureOutcome::Unknown));
    assert_eq!(answered(client::Error::NotFound), (404, false, FailureOutcome::None));
    let mismatch = client::Error::VersionMismatch { current: Version(7) };
    assert_eq!(Problem::from(mismatch).current, Some(Version(7)));
}

/// A JSON route reads a person's file under curl's default type, and refuses a type or an encoding that it does not decode.
#[tokio::test]
async fn json_bodies_are_decoded_or_refused() {
    let node = node(|| Routes::new().post("/", Right::Write, async |JsonBody::<String>(text)| text)).await;
    let utf16 = Vec::from_iter("\u{feff}\"ü\"\r\n".encode_utf16().flat_map(u16::to_le_bytes));
    assert_eq!(ask(&node, Method::POST, "/v1/madeup", utf16.into()).await.1, "ü");
    for (name, value, status) in [
        ("content-type", "application/x-www-form-urlencoded", 200),
        ("content-type", "application/x-protobuf", 415),
        ("content-encoding", "br", 415),
    ] {
        let request =
            Request::post("/v1/madeup").header(name, value).body(Body::from("\"a\"")).expect("done");
        assert_eq!(node.router.clone().call(request).await.expect("done").status(), status, "{value}");
    }
}

/// A `String` reaches its handler as it was sent, unless the route declares it a document.
#[tokio::test]
async fn payloads_are_not_rewritten() {
    let echo = async |text: String| text;
    let node = node(move || {
        Routes::new()
            .post("/payload", Right::Write, echo)
            .route("POST /document", Right::Write, echo, "echo", "Echo a document")
            .json_body::<String>()
    })
    .await;
    for payload in ["a\r\nb", "\u{feff}a", "a\0b\0", "%PDF-1.7"] {
        assert_eq!(ask(&node, Method::POST, "/v1/madeup/payload", payload.into()).await.1, payload);
    }
    assert_eq!(ask(&node, Method::POST, "/v1/madeup/document", "\u{feff}a\r\nb".into()).await.1, "a\nb");
}
