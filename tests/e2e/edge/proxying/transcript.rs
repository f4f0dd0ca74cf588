//! Sends the bytes of a case through a proxy to a recording backend, and describes in one line what both ends saw.
//!
//! The readers here share no code with the balancer. Each character of a case stands for one byte.

use crate::support::{TcpServer, in_time};
use common::sort::SortIndirect;
use serde_json::Value;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// `x-origin` distinguishes a backend's response from a proxy's own.
const DEFAULT_HEAD: &str = "HTTP/1.1 200 OK\r\nX-Origin: 1\r\nContent-Length: 2\r\n\r\n";

/// Headers that a transcript shows, beside those that begin with `x-`. Proxies differ in the others by design.
const SHOWN: [&str; 9] = [
    "host",
    "cookie",
    "set-cookie",
    "location",
    "link",
    "authorization",
    "proxy-authorization",
    "range",
    "content-range",
];

type Headers = Vec<(String, String)>;

/// The current case, as the backend sees it.
#[derive(Default)]
struct Script {
    /// A final `$` closes the connection.
    response: Option<String>,
    /// The complete requests that have arrived.
    requests: Vec<String>,
}

pub struct Recorder {
    pub backend: TcpServer,
    script: Arc<Mutex<Script>>,
}

impl Recorder {
    pub async fn start() -> Self {
        let script = Arc::<Mutex<Script>>::default();
        let shared = script.clone();
        let backend = TcpServer::start(move |stream| {
            let (mut stream, script) = (BufReader::new(stream), shared.clone());
            async move { while record(&mut stream, &script).await.is_some() {} }
        });
        Self { backend: backend.await, script }
    }

    /// The client's response, then ` <- ` and each request that reached the backend.
    pub async fn run(&self, proxy: &str, case: &Value) -> String {
        let response = case["backend"].as_str().map(str::to_owned);
        *self.script.lock().expect("no task panicked") = Script { response, requests: Vec::new() };
        let stream = TcpStream::connect(proxy).await.expect("the proxy listens");
        let response = match case["http1"].as_str() {
            Some(request) => in_time(ask_http1(stream, request)).await,
            None => in_time(ask_http2(stream, case)).await,
        };
        let requests = std::mem::take(&mut self.script.lock().expect("no task panicked").requests);
        [vec![response.unwrap_or_else(|| "aborted".to_owned())], requests].concat().join(" <- ")
    }
}

/// Records and answers one request; `None` ends the connection.
async fn record(stream: &mut BufReader<TcpStream>, script: &Mutex<Script>) -> Option<()> {
    let line = read_line(stream).await?;
    let headers = read_headers(stream).await?;
    let request = describe(line.rsplit_once(' ')?.0, &headers, &read_body(stream, &headers, false).await?);
    let response = {
        let mut script = script.lock().expect("no task panicked");
        script.requests.push(request);
        let body = if line.starts_with("HEAD") { "" } else { "ok" };
        script.response.clone().unwrap_or_else(|| format!("{DEFAULT_HEAD}{body}"))
    };
    stream.write_all(&bytes(response.trim_end_matches('$'))).await.ok()?;
    (!response.ends_with('$')).then_some(())
}

async fn ask_http1(mut stream: TcpStream, request: &str) -> Option<String> {
    stream.write_all(&bytes(request)).await.ok()?;
    let (mut stream, mut interim) = (BufReader::new(stream), String::new());
    loop {
        let line = read_line(&mut stream).await?;
        let (status, headers) = (line.split_whitespace().nth(1)?, read_headers(&mut stream).await?);
        if status.starts_with('1') && status != "101" {
            interim += &(describe(status, &headers, &[]) + ", ");
            continue;
        }
        let has_body = !request.starts_with("HEAD") && !["101", "204", "304"].contains(&status);
        let body = if has_body { read_body(&mut stream, &headers, true).await? } else { Vec::new() };
        return Some(interim + &describe_response(status, &headers, &body));
    }
}

/// The library refuses to send malformed requests. So the frames are written here, and the library, whose own output is
/// discarded, only decodes the response.
async fn ask_http2(mut stream: TcpStream, case: &Value) -> Option<String> {
    let (incoming, mut outgoing) = stream.split();
    let (mut client, connection) =
        h2::client::handshake(tokio::io::join(incoming, tokio::io::sink())).await.ok()?;
    let method = if case["http2"][0][1] == "HEAD" { "HEAD" } else { "GET" };
    let request = hyper::Request::builder().method(method).uri("http://a/").body(()).expect("a request");
    let (mut response, mut body) = client.send_request(request, false).expect("a stream");
    // The library must count the data too, or the proxy's window update could overflow its window.
    body.send_data(bytes(case["data"].as_str().unwrap_or_default()).into(), true)
        .expect("the stream is open");
    let exchange = async {
        outgoing.write_all(&frames(case)).await.ok()?;
        let owned = |headers: &hyper::HeaderMap| -> Headers {
            headers.iter().map(|(name, value)| (name.to_string(), text(value.as_bytes()))).collect()
        };
        let (mut interim, mut body) = (String::new(), Vec::new());
        while let Some(head) = poll_fn(|context| response.poll_informational(context)).await {
            let head = head.ok()?;
            interim += &(describe(head.status().as_str(), &owned(head.headers()), &[]) + ", ");
        }
        let (head, mut data) = response.await.ok()?.into_parts();
        while let Some(data) = data.data().await {
            body.extend(data.ok()?);
        }
        Some(interim + &describe_response(head.status.as_str(), &owned(&head.headers), &body))
    };
    // The connection runs first, so that the stream is open before its response arrives. Its end fails the stream.
    let driver = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        biased;
        never = driver => never,
        described = exchange => described,
    }
}

fn frames(case: &Value) -> Vec<u8> {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const END_HEADERS: u8 = 4;
    let frame = |kind: u8, flags: u8, payload: Vec<u8>| {
        let length = u32::try_from(payload.len()).expect("a short frame").to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, u8::from(kind != SETTINGS)], &payload].concat()
    };
    // HPACK literals without indexing, each shorter than 127 bytes.
    let block = |fields: &Value| -> Vec<u8> {
        let literal = |word: &Value| {
            let word = bytes(word.as_str().expect("text"));
            [vec![u8::try_from(word.len()).expect("a short word")], word].concat()
        };
        let fields = fields.as_array().expect("a list").iter();
        fields.flat_map(|field| [vec![0], literal(&field[0]), literal(&field[1])].concat()).collect()
    };
    let (data, trailers) = (case["data"].as_str(), case.get("trailers"));
    let mut frames = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    frames.extend(frame(SETTINGS, 0, Vec::new()));
    frames.extend(frame(HEADERS, END_HEADERS | u8::from(data.is_none()), block(&case["http2"])));
    frames.extend(data.into_iter().flat_map(|data| frame(DATA, u8::from(trailers.is_none()), bytes(data))));
    frames.extend(trailers.into_iter().flat_map(|trailers| frame(HEADERS, END_HEADERS | 1, block(trailers))));
    frames
}

fn describe_response(status: &str, headers: &Headers, body: &[u8]) -> String {
    match value(headers, "x-origin") {
        Some(_) => describe(status, headers, body),
        None => format!("own {status}"),
    }
}

fn describe(start: &str, headers: &Headers, body: &[u8]) -> String {
    let is_shown = |name: &str| {
        SHOWN.contains(&name)
            || (name.starts_with("x-") && !name.starts_with("x-forwarded") && name != "x-origin")
    };
    let mut shown: Vec<_> = headers.iter().filter(|(name, _)| is_shown(name)).collect();
    shown.sort_indirect_by_key(|(name, _)| name);
    let headers: String = shown.iter().map(|(name, value)| format!(" [{name}: {value}]")).collect();
    format!("{start}{headers}{}{}", if body.is_empty() { "" } else { " " }, text(body))
}

async fn read_line(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut line = Vec::new();
    stream.read_until(b'\n', &mut line).await.ok()?;
    Some(text(line.strip_suffix(b"\n")?).trim_end_matches('\r').to_owned())
}

async fn read_headers(stream: &mut BufReader<TcpStream>) -> Option<Headers> {
    let mut headers = Vec::new();
    loop {
        let line = read_line(stream).await?;
        if line.is_empty() {
            return Some(headers);
        }
        let (name, value) = line.split_once(':').unwrap_or((&line, ""));
        headers.push((name.to_lowercase(), value.trim_matches([' ', '\t']).to_owned()));
    }
}

async fn read_body(
    stream: &mut BufReader<TcpStream>,
    headers: &Headers,
    is_response: bool,
) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    if value(headers, "transfer-encoding").is_some() {
        while let size @ 1.. = u64::from_str_radix(&read_line(stream).await?, 16).ok()? {
            read_exactly(stream, size, &mut body).await?;
            read_line(stream).await?;
        }
        read_headers(stream).await?;
    } else if let Some(length) = value(headers, "content-length") {
        read_exactly(stream, length.parse().ok()?, &mut body).await?;
    } else if is_response {
        stream.read_to_end(&mut body).await.ok()?;
    }
    Some(body)
}

async fn read_exactly(stream: &mut BufReader<TcpStream>, count: u64, body: &mut Vec<u8>) -> Option<()> {
    (stream.take(count).read_to_end(body).await.ok()? as u64 == count).then_some(())
}

fn value<'h>(headers: &'h Headers, name: &str) -> Option<&'h str> {
    headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

fn bytes(text: &str) -> Vec<u8> {
    text.chars().map(|letter| u8::try_from(letter).expect("a case consists of bytes")).collect()
}

fn text(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}
