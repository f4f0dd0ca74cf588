//! Forwarded messages, parsed again by a reader that shares no code with the proxy and maps names as CGI does.

use super::http1_stream::{Http1MessageWriter, OutgoingBodyFraming};
use super::*;
use crate::{BodyDecoder, BufferedStream, Framing, Request, Response};
use futures_util::FutureExt;
use proptest::prelude::*;
use proptest::sample::select;
use std::time::Duration;

const NEXT_MESSAGE: &str = "GET /next HTTP/1.1\r\nhost: a\r\n\r\n";

/// Headers that leave the message valid. The address 6.6.6.6 is the client's invention.
const EXTRA_HEADERS: [&str; 24] = [
    "Connection: content-length",
    "Connection: Transfer-Encoding, keep-alive",
    "connection: host,x-forwarded-for , X-Forwarded-Proto,x-forwarded-host",
    "Connection: upgrade",
    "Connection: close",
    "Upgrade: websocket",
    "Upgrade: websocket, H2C",
    "Content_Length: 3",
    "Content.Length: 0",
    "Transfer_Encoding: chunked",
    "TE: chunked",
    "Trailer: content-length",
    "Keep-Alive: timeout=5",
    "Proxy-Connection: content-length",
    "Expect: 100-continue",
    "X-Forwarded-For: 6.6.6.6",
    "X_Forwarded_For: 6.6.6.6",
    "x.forwarded.for: 6.6.6.6",
    "X-Forwarded_Host: 6.6.6.6",
    "X-Forwarded-Server: 6.6.6.6",
    "X_FORWARDED_PROTO: 6.6.6.6",
    "Forwarded: for=6.6.6.6",
    "Cookie: a=b",
    "X_Other: 1",
];

/// Headers that may conflict with the message's framing.
const CONFLICTS: [&str; 7] = [
    "Content-Length: 3",
    "Content-Length: 3, 3",
    "Content-Length : 3",
    "Transfer-Encoding: chunked",
    "Transfer-Encoding: identity",
    "Transfer-Encoding:\r\n chunked",
    "Host: b",
];

/// A message without its first line.
#[derive(Clone, Debug)]
struct GeneratedMessage {
    wire: String,
    body: String,
    /// Whether the parser may refuse it.
    has_conflict: bool,
}

fn generated() -> impl Strategy<Value = GeneratedMessage> {
    let piece = select(&["GET /second HTTP/1.1\r\nHost: a\r\n\r\n", "0\r\n\r\n", "\r\n", "data"][..]);
    let extension = select(&["", ";a=b", " ;a=\"", "\t", ";GET /second HTTP/1.1"][..]);
    let trailer =
        select(&["X-Sum: 1", "Content-Length: 3", "X_Forwarded_For: 6.6.6.6", "GET /second HTTP/1.1"][..]);
    let chunks = prop::collection::vec((piece, extension), 0..4);
    let headers = prop::collection::vec(select(&EXTRA_HEADERS[..]), 0..6);
    let conflict = prop::option::weighted(0.1, select(&CONFLICTS[..]));
    let parts = (chunks, any::<bool>(), prop::collection::vec(trailer, 0..3), headers, conflict);
    parts.prop_map(|(chunks, is_chunked, trailers, headers, conflict)| {
        let lines = |lines: &[&str]| lines.iter().map(|line| format!("{line}\r\n")).collect::<String>();
        let body: String = chunks.iter().map(|(data, _)| *data).collect();
        let mut wire = format!("Host: a\r\n{}{}", lines(&headers), lines(conflict.as_slice()));
        if is_chunked {
            wire += "Transfer-Encoding: ChunKed\r\n\r\n";
            wire.extend(
                chunks.iter().map(|(data, extension)| format!("{:04X}{extension}\r\n{data}\r\n", data.len())),
            );
            wire += &format!("00\r\n{}\r\n", lines(&trailers));
        } else {
            wire += &format!("Content-Length: 00{}\r\n\r\n{body}", body.len());
        }
        GeneratedMessage { wire, body, has_conflict: conflict.is_some() }
    })
}

/// What the receiver reads.
#[derive(Debug)]
struct ReparsedMessage {
    /// Headers by their CGI names.
    variables: Vec<(String, String)>,
    body: String,
    trailers: Vec<String>,
}

impl ReparsedMessage {
    /// Panics unless `wire` is exactly one message whose framing has only one reading.
    fn new(wire: &[u8]) -> Self {
        let (head, mut rest) = str::from_utf8(wire).unwrap().split_once("\r\n\r\n").unwrap();
        let variable = |line: &str| {
            let (name, value) = line.split_once(": ").unwrap();
            (name.to_uppercase().replace(|letter: char| !letter.is_alphanumeric(), "_"), value.to_owned())
        };
        let variables = head.split("\r\n").skip(1).map(variable).collect();
        let mut message = Self { variables, body: String::new(), trailers: Vec::new() };
        let (mut body, mut trailers) = (String::new(), Vec::new());
        match (&message.values("CONTENT_LENGTH")[..], &message.values("TRANSFER_ENCODING")[..]) {
            ([length], []) => {
                assert_eq!(*length, rest.len().to_string());
                body += rest;
            }
            ([], ["chunked"]) => {
                while let size @ 1.. = usize::from_str_radix(take_line(&mut rest), 16).unwrap() {
                    body += &rest[..size];
                    rest = rest[size..].strip_prefix("\r\n").unwrap();
                }
                trailers.extend(std::iter::from_fn(|| {
                    Some(take_line(&mut rest).to_owned()).filter(|line| !line.is_empty())
                }));
                assert_eq!(rest, "");
            }
            framing => panic!("the framing is missing or ambiguous: {framing:?}"),
        }
        (message.body, message.trailers) = (body, trailers);
        message
    }

    fn values(&self, name: &str) -> Vec<&str> {
        self.variables.iter().filter(|(known, _)| known == name).map(|(_, value)| value.as_str()).collect()
    }
}

fn take_line<'a>(text: &mut &'a str) -> &'a str {
    let (line, rest) = text.split_once("\r\n").unwrap();
    *text = rest;
    line
}

/// Forwards the body at the start of `bytes`, which arrive `step` at a time, and returns what follows it.
fn forward_body(body: BodyDecoder, mut bytes: &[u8], step: usize, out: &mut Vec<u8>) -> Vec<u8> {
    let encoding =
        if body.is_chunked() { OutgoingBodyFraming::ChunksWithTrailers } else { OutgoingBodyFraming::Plain };
    let mut sink = Http1MessageWriter::new(out, Vec::new(), encoding);
    let mut source = Http1BodyReader { wire: &mut BufferedStream::new(&bytes[..0]), body };
    while !source.body.is_done() {
        (source.wire.stream, bytes) = bytes.split_at(step.min(bytes.len()));
        assert!(source.wire.read().now_or_never().unwrap().unwrap(), "the body has no end");
        sink.send(source.take_buffered().unwrap()).now_or_never().unwrap().unwrap();
    }
    [source.wire.arrived(), bytes].concat()
}

const OPTIONS: ProxyOptions<'_> = ProxyOptions {
    client_address: "192.0.2.1",
    scheme: "http",
    is_trusted: false,
    private_cookie: "token",
    drops_interim: false,
    head_timeout: Duration::ZERO,
    body_timeout: Duration::ZERO,
};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// A backend reads each forwarded request as exactly one, with the client's body and the client's real address.
    #[test]
    fn a_request_stays_one_request(
        method in select(&["GET", "POST", "PUT", "DELETE"][..]),
        sent in generated(),
        step in 1..80_usize,
    ) {
        let wire = format!("{method} /first HTTP/1.1\r\n{}{NEXT_MESSAGE}", sent.wire);
        let mut room = Vec::new();
        let parsed = Request::read_as_proxy(wire.as_bytes(), &mut room);
        prop_assert_eq!(parsed.is_err(), sent.has_conflict);
        let Ok(Some((request, end))) = parsed else { return Ok(()) };
        let mut out = ProxyRequest::new(&request, &OPTIONS).head;
        let rest = forward_body(BodyDecoder::new(request.framing), &wire.as_bytes()[end..], step, &mut out);
        prop_assert_eq!(rest, NEXT_MESSAGE.as_bytes());
        let received = ReparsedMessage::new(&out);
        prop_assert_eq!(&received.body, &sent.body);
        prop_assert!(received.trailers.is_empty());
        prop_assert_eq!(received.values("HOST"), ["a"]);
        prop_assert_eq!(received.values("X_FORWARDED_FOR"), ["192.0.2.1"]);
        prop_assert_eq!(received.values("X_FORWARDED_PROTO"), ["http"]);
        prop_assert_eq!(received.values("X_FORWARDED_HOST"), ["a"]);
        prop_assert_eq!(received.values("X_OTHER").len(), sent.wire.matches("X_Other").count());
        let is_forbidden = |value: &str| ["6.6.6.6", "H2C", "content-length"].iter().any(|word| value.contains(word));
        prop_assert!(!received.variables.iter().any(|(_, value)| is_forbidden(value)), "{received:?}");
    }

    /// A client reads each forwarded response as exactly one, with the backend's body and only harmless trailers.
    #[test]
    fn a_response_stays_one_response(sent in generated(), step in 1..80_usize) {
        let wire = format!("HTTP/1.1 200 OK\r\n{}{NEXT_MESSAGE}", sent.wire);
        let mut room = Vec::new();
        let parsed = Response::read_as_proxy(wire.as_bytes(), &mut room, false);
        prop_assert!(parsed.is_ok() || sent.has_conflict);
        let Ok(Some((response, end))) = parsed else { return Ok(()) };
        // A conflicting header has announced chunks that the generator did not write.
        prop_assume!(response.framing != Framing::Chunked || sent.wire.contains("ChunKed"));
        let mut out = Vec::new();
        response.write_head(ClientCapabilities { is_modern: true, keeps_alive: true }, &mut out);
        let body = BodyDecoder::for_response(response.framing);
        prop_assert_eq!(forward_body(body, &wire.as_bytes()[end..], step, &mut out), NEXT_MESSAGE.as_bytes());
        let received = ReparsedMessage::new(&out);
        prop_assert_eq!(&received.body, &sent.body);
        prop_assert!(received.trailers.iter().all(|line| line.starts_with('x')), "{received:?}");
    }
}

/// Only an HTTP/1.1 upgrade to another protocol is offered, and a request that a backend may misread gets its own connection.
#[test]
fn the_request_decides_the_connection_mode() {
    use UpstreamConnectionMode::{Close, KeepAlive, Upgrade};
    for (line, headers, expected) in [
        ("GET / HTTP/1.1", "content-length: 0", KeepAlive),
        ("POST / HTTP/1.1", "content-length: 5", KeepAlive),
        ("GET / HTTP/1.1", "content-length: 5", Close),
        ("DELETE / HTTP/1.1", "transfer-encoding: chunked", Close),
        ("HEAD / HTTP/1.1", "accept: */*", Close),
        ("GET / HTTP/1.1", "connection: upgrade\r\nupgrade: websocket", Upgrade),
        ("GET / HTTP/1.0", "connection: upgrade\r\nupgrade: websocket", KeepAlive),
        ("GET / HTTP/1.1", "connection: upgrade\r\nupgrade: h2c", KeepAlive),
        ("GET / HTTP/1.1", "connection: upgrade\r\nupgrade: websocket, HTTP/2.0", KeepAlive),
        ("PUT / HTTP/1.1", "connection: upgrade\r\nupgrade: tcp\r\ntransfer-encoding: chunked", KeepAlive),
    ] {
        let wire = format!("{line}\r\nhost: a\r\n{headers}\r\n\r\n");
        let mut room = Vec::new();
        let (request, _) = Request::read_as_proxy(wire.as_bytes(), &mut room).unwrap().unwrap();
        assert_eq!(ProxyRequest::new(&request, &OPTIONS).mode, expected, "{wire}");
    }
}

/// A backend connection is reused only after a response whose end is beyond doubt.
#[test]
fn doubtful_responses_end_the_backend_connection() {
    for (head, expected) in [
        ("HTTP/1.1 200 OK\r\ncontent-length: 5", true),
        ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked", true),
        ("HTTP/1.1 204 No Content\r\ncontent-length: 0", true),
        ("HTTP/1.1 204 No Content\r\ncontent-length: 5", false),
        ("HTTP/1.1 304 Not Modified\r\ntransfer-encoding: chunked", false),
        ("HTTP/1.0 200 OK\r\nconnection: keep-alive\r\ntransfer-encoding: chunked", false),
        ("HTTP/1.1 200 OK", false),
    ] {
        let wire = format!("{head}\r\n\r\n");
        let mut room = Vec::new();
        let (response, _) = Response::read_as_proxy(wire.as_bytes(), &mut room, false).unwrap().unwrap();
        assert_eq!(response.allows_reuse(UpstreamConnectionMode::KeepAlive), expected, "{head}");
        assert!(
            !response.allows_reuse(UpstreamConnectionMode::Close)
                && !response.allows_reuse(UpstreamConnectionMode::Upgrade)
        );
    }
}
