//! One request for much data, by a client that reads promptly, slowly or not at all.

use crate::support::kafka::fetch_result;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const SLOW_BYTES_PER_SECOND: f64 = 80_000.0;

/// The size of a read, and of a slow client's receive buffer. Larger buffers empty in bursts, so that the node would see pauses
/// of [`PAUSE_MAX`] although the client reads steadily.
const BUFFER_BYTES: usize = 64 << 10;

/// Hundreds of clients share the CPUs of an unoptimised node.
const READ_TIMEOUT: Duration = Duration::from_secs(480);

/// How long a reader may pause, and how long a response may wait for it in all.
const PAUSE_MAX: Duration = Duration::from_secs(10);
const RESPONSE_GRACE: Duration = Duration::from_secs(120);
const KAFKA_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Kafka's `REQUEST_TIMED_OUT`, `NOT_LEADER_OR_FOLLOWER` and `KAFKA_STORAGE_ERROR`.
const KAFKA_RETRYABLE_CODES: [i16; 3] = [7, 6, 56];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientPace {
    Prompt,
    /// Until the crowd is over; then it reads the rest.
    Slow,
    /// Stops after the first bytes, and leaves when the crowd is over.
    Stalled,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadOutcome {
    Complete,
    /// With the protocol's retryable error.
    Refused,
    /// Disconnected after it was slower than the manual allows, which an overloaded machine can cause.
    Evicted,
    /// By a stalled client.
    Abandoned,
}

pub enum ReadRequest {
    Http(Box<reqwest::RequestBuilder>),
    Redis { address: String, command: &'static str },
    KafkaFetch { address: String, frame: Vec<u8> },
}

#[derive(Clone)]
pub struct HeavyReader {
    pub name: &'static str,
    pub request: Arc<ReadRequest>,
    /// A shorter response is incomplete.
    pub bytes_min: usize,
}

/// Delays a client's reads.
struct ReadThrottle {
    pace: ClientPace,
    is_over: watch::Receiver<bool>,
    has_overslept: AtomicBool,
}

impl HeavyReader {
    /// Panics on any response that is neither complete nor a retryable refusal.
    pub async fn run(&self, pace: ClientPace, mut is_over: watch::Receiver<bool>) -> ReadOutcome {
        let throttle = ReadThrottle { pace, is_over: is_over.clone(), has_overslept: AtomicBool::new(false) };
        let began = Instant::now();
        let is_kafka = matches!(*self.request, ReadRequest::KafkaFetch { .. });
        let time_max = if is_kafka { KAFKA_RESPONSE_TIMEOUT } else { RESPONSE_GRACE };
        let read = async {
            match &*self.request {
                ReadRequest::Http(request) => self.read_http(request, &throttle).await,
                ReadRequest::Redis { address, command } => self.read_redis(address, command, &throttle).await,
                ReadRequest::KafkaFetch { address, frame } => {
                    self.read_kafka(address, frame, &throttle).await
                }
            }
        };
        tokio::select! {
            read = timeout(READ_TIMEOUT, read) => read.expect(self.name).unwrap_or_else(|error| {
                let is_late = throttle.has_overslept.load(Ordering::Relaxed) || began.elapsed() >= time_max;
                assert!(is_late, "{} ({pace:?}) was cut after {:?}: {error:?}", self.name, began.elapsed());
                ReadOutcome::Evicted
            }),
            _ = is_over.wait_for(|is_over| *is_over), if pace == ClientPace::Stalled => ReadOutcome::Abandoned,
        }
    }

    async fn read_http(
        &self,
        request: &reqwest::RequestBuilder,
        throttle: &ReadThrottle,
    ) -> io::Result<ReadOutcome> {
        let mut response = send_http(request, throttle.pace).await?;
        let (status, mut bytes) = (response.status().as_u16(), 0);
        if status != 200 {
            let body = response.into_body().collect().await.map_err(io::Error::other)?.to_bytes();
            let reason = String::from_utf8_lossy(&body);
            // Consul's clients retry after 500.
            let is_retryable =
                matches!(status, 429 | 503 | 504) || (status == 500 && self.name.starts_with("consul"));
            assert!(is_retryable && !reason.is_empty(), "{}: {status} {reason}", self.name);
            return Ok(ReadOutcome::Refused);
        }
        while let Some(frame) = response.body_mut().frame().await {
            let chunk = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
            bytes += chunk.len();
            throttle.pause_after(chunk.len()).await;
        }
        Ok(self.complete(bytes))
    }

    async fn read_redis(
        &self,
        address: &str,
        command: &str,
        throttle: &ReadThrottle,
    ) -> io::Result<ReadOutcome> {
        let mut stream = send(address, format!("{command}\r\n").as_bytes(), throttle.pace).await?;
        let (mut values_left, mut bytes) = (1, 0);
        while values_left > 0 {
            let mut line = String::new();
            stream.read_line(&mut line).await?;
            match line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?.split_at(1) {
                ("*", count) => values_left += count.parse::<usize>().expect("a count"),
                ("$", length) => {
                    bytes += throttle
                        .read(&mut stream, length.parse::<usize>().expect("a length") + 2)
                        .await?
                        .len()
                }
                ("-", reason) if reason.starts_with("TRYAGAIN ") || reason.starts_with("CLUSTERDOWN ") => {
                    return Ok(ReadOutcome::Refused);
                }
                _ => panic!("{}: {line}", self.name),
            }
            values_left -= 1;
        }
        Ok(self.complete(bytes))
    }

    async fn read_kafka(
        &self,
        address: &str,
        frame: &[u8],
        throttle: &ReadThrottle,
    ) -> io::Result<ReadOutcome> {
        let mut stream = send(address, frame, throttle.pace).await?;
        let bytes = stream.read_u32().await? as usize;
        let response = bytes::Bytes::from(throttle.read(&mut stream, bytes).await?);
        Ok(match &fetch_result(response.slice(4..))[0] {
            // A consumer repeats an empty fetch, as it does when a broker throttles it.
            Ok(batches) if batches.is_empty() => ReadOutcome::Refused,
            Ok(_) => self.complete(bytes),
            Err(code) if KAFKA_RETRYABLE_CODES.contains(code) => ReadOutcome::Refused,
            Err(code) => panic!("{}: error code {code}", self.name),
        })
    }

    fn complete(&self, bytes: usize) -> ReadOutcome {
        assert!(bytes >= self.bytes_min, "{} looks complete after {bytes} bytes", self.name);
        ReadOutcome::Complete
    }
}

impl ReadThrottle {
    async fn pause_after(&self, bytes: usize) {
        match self.pace {
            ClientPace::Stalled => std::future::pending().await,
            ClientPace::Slow if !*self.is_over.borrow() => {
                let began = Instant::now();
                sleep(Duration::from_secs_f64(bytes as f64 / SLOW_BYTES_PER_SECOND)).await;
                self.has_overslept.fetch_or(began.elapsed() >= PAUSE_MAX, Ordering::Relaxed);
            }
            ClientPace::Slow | ClientPace::Prompt => {}
        }
    }

    async fn read(&self, stream: &mut BufReader<TcpStream>, bytes: usize) -> io::Result<Vec<u8>> {
        let mut data = vec![0; bytes];
        for piece in data.chunks_mut(BUFFER_BYTES) {
            self.pause_after(stream.read_exact(piece).await?).await;
        }
        Ok(data)
    }
}

async fn connect(address: &str, pace: ClientPace) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    if pace == ClientPace::Slow {
        socket.set_recv_buffer_size(BUFFER_BYTES as u32)?;
    }
    socket.connect(address.parse().expect("an address")).await
}

/// Sends with hyper, because reqwest can limit neither its own buffer nor the socket's.
async fn send_http(
    request: &reqwest::RequestBuilder,
    pace: ClientPace,
) -> io::Result<hyper::Response<Incoming>> {
    let request = request.try_clone().expect("a whole body").build().expect("a valid request");
    let address = request.url().authority().to_owned();
    let mut request = hyper::Request::<reqwest::Body>::try_from(request).expect("a valid request");
    let target = request.uri().path_and_query().expect("a path").clone();
    *request.uri_mut() = target.into();
    request.headers_mut().insert("host", address.parse().expect("a host"));
    request.headers_mut().insert("accept", "*/*".parse().expect("a media range"));
    let stream = TokioIo::new(connect(&address, pace).await?);
    let (mut sender, connection) =
        http1::Builder::new().max_buf_size(BUFFER_BYTES).handshake(stream).await.map_err(io::Error::other)?;
    // It ends with the response, which also reports its errors.
    common::task::spawn(connection);
    sender.send_request(request).await.map_err(io::Error::other)
}

async fn send(address: &str, request: &[u8], pace: ClientPace) -> io::Result<BufReader<TcpStream>> {
    let mut stream = connect(address, pace).await?;
    stream.write_all(request).await?;
    Ok(BufReader::new(stream))
}
