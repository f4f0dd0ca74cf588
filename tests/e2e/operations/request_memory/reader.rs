//! One request for much data, by a client that reads promptly, slowly or not at all.

use crate::support::kafka::fetch_result;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const SLOW_BYTES_PER_SECOND: f64 = 80_000.0;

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
                ReadRequest::Http(request) => {
                    self.read_http(request, &throttle).await.map_err(io::Error::other)
                }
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
    ) -> reqwest::Result<ReadOutcome> {
        let mut response =
            request.try_clone().expect("a whole body").timeout(2 * READ_TIMEOUT).send().await?;
        let (status, mut bytes) = (response.status().as_u16(), 0);
        if status != 200 {
            let reason = response.text().await?;
            // Consul's clients retry after 500.
            let is_retryable =
                matches!(status, 429 | 503 | 504) || (status == 500 && self.name.starts_with("consul"));
            assert!(is_retryable && !reason.is_empty(), "{}: {status} {reason}", self.name);
            return Ok(ReadOutcome::Refused);
        }
        while let Some(chunk) = response.chunk().await? {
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
        let mut stream = send(address, format!("{command}\r\n").as_bytes()).await?;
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
        let mut stream = send(address, frame).await?;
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
        for piece in data.chunks_mut(64 << 10) {
            self.pause_after(stream.read_exact(piece).await?).await;
        }
        Ok(data)
    }
}

async fn send(address: &str, request: &[u8]) -> io::Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request).await?;
    Ok(BufReader::new(stream))
}
