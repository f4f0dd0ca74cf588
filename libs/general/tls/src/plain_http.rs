//! Rejects a plain connection at a listener that requires TLS. An HTTP client gets a 400 that tells it to use `https`; a client of
//! any other protocol gets nothing. No byte of the connection reaches the server behind the listener.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The longest that a rejected connection stays open.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The response is sent once the request's head, or this much of it, has arrived.
const HEAD_BYTES_MAX: usize = 8 << 10;

/// How much of the request is discarded after the response. Closing with unread input resets the connection, and the client may
/// lose the response.
const DISCARD_BYTES_MAX: usize = 16 << 20;

/// `PRI` starts HTTP/2 without TLS.
const METHODS: [&str; 10] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "TRACE", "CONNECT", "PRI"];

/// The header that marks flotilla's own clients (`proto::PROGRAM_HEADER`), at the start of a line.
const OWN_CLIENT_HEADER: &[u8] = b"\nsec-flotilla:";

/// The progress of one rejection.
pub(crate) struct PlaintextRejectionState {
    phase: PlaintextRejectionPhase,
    deadline: Pin<Box<Sleep>>,
}

enum PlaintextRejectionPhase {
    /// Holds the bytes received so far.
    ReadingHead(Vec<u8>),
    /// Holds the unsent rest of the response.
    Responding(Vec<u8>),
    /// Counts the discarded bytes.
    Discarding(usize),
}

impl PlaintextRejectionState {
    /// Starts the timeout.
    pub(crate) fn new() -> Self {
        Self {
            phase: PlaintextRejectionPhase::ReadingHead(Vec::new()),
            deadline: Box::pin(sleep(REJECTION_TIMEOUT)),
        }
    }

    /// Ready when the caller should close `stream`.
    pub(crate) fn poll_rejection<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut S,
    ) -> Poll<io::Result<()>> {
        let mut scratch = [0; 4 << 10];
        while self.deadline.as_mut().poll(cx).is_pending() {
            let (stream, mut input) = (Pin::new(&mut *stream), ReadBuf::new(&mut scratch));
            match &mut self.phase {
                PlaintextRejectionPhase::ReadingHead(head) => {
                    ready!(stream.poll_read(cx, &mut input))?;
                    head.extend_from_slice(input.filled());
                    if input.filled().is_empty() || !may_be_http(head) {
                        break;
                    }
                    if head.len() >= HEAD_BYTES_MAX
                        || contains_ignore_case(head, b"\n\r\n")
                        || contains_ignore_case(head, b"\n\n")
                    {
                        self.phase = PlaintextRejectionPhase::Responding(https_required_response(head));
                    }
                }
                PlaintextRejectionPhase::Responding(rest) if rest.is_empty() => {
                    ready!(stream.poll_shutdown(cx))?;
                    self.phase = PlaintextRejectionPhase::Discarding(0);
                }
                PlaintextRejectionPhase::Responding(rest) => match ready!(stream.poll_write(cx, rest))? {
                    0 => break,
                    written => drop(rest.drain(..written)),
                },
                PlaintextRejectionPhase::Discarding(discarded) => {
                    ready!(stream.poll_read(cx, &mut input))?;
                    *discarded += input.filled().len();
                    if input.filled().is_empty() || *discarded >= DISCARD_BYTES_MAX {
                        break;
                    }
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Whether an HTTP request can start with `head`. Redis has a `GET`, too, but its line does not end in a version.
fn may_be_http(head: &[u8]) -> bool {
    let has_method = METHODS.iter().any(|method| method.bytes().chain(*b" ").zip(head).all(|(a, b)| a == *b));
    let line_end = head.iter().position(|byte| *byte == b'\n');
    has_method && line_end.is_none_or(|end| contains_ignore_case(&head[..end], b" HTTP/"))
}

fn contains_ignore_case(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window.eq_ignore_ascii_case(part))
}

/// A problem document like those of the HTTP API.
fn https_required_response(head: &[u8]) -> Vec<u8> {
    // Released flotilla clients fail over to another node only after a retryable error.
    let retryable = contains_ignore_case(head, OWN_CLIENT_HEADER);
    let document = format!(
        "{{\"type\":\"urn:flotilla:error:https_required\",\"title\":\"Bad Request\",\"status\":400,\
         \"detail\":\"this port requires TLS, and the request is plain HTTP: use https:// instead of http://\",\
         \"code\":\"https_required\",\"retryable\":{retryable},\"outcome\":\"none\"}}"
    );
    let (length, body) = (document.len(), if head.starts_with(b"HEAD ") { "" } else { &document });
    format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\ncontent-length: {length}\r\n\
         connection: close\r\n\r\n{body}"
    )
    .into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::Instant;

    /// The response that a client reads after sending all of `request` through a pipe that holds `pipe_bytes`.
    async fn reply_to(request: &[u8], pipe_bytes: usize) -> String {
        let (mut client, mut server) = duplex(pipe_bytes);
        let rejecting = async move {
            let mut rejection = PlaintextRejectionState::new();
            poll_fn(|cx| rejection.poll_rejection(cx, &mut server)).await
        };
        let requesting = async move {
            let mut reply = String::new();
            client.write_all(request).await?;
            client.read_to_string(&mut reply).await.map(|_| reply)
        };
        let (rejected, reply) = tokio::join!(rejecting, requesting);
        rejected.and(reply).expect("both sides end in order")
    }

    /// An HTTP request gets the 400 however it is split, whatever its method, and however long its head or body is.
    #[tokio::test(start_paused = true)]
    async fn http_requests_are_told_to_use_https() {
        let upload = format!("PUT /k HTTP/1.1\r\ncontent-length: 1000000\r\n\r\n{}", "x".repeat(1_000_000));
        let long = format!("GET /{} HTTP/1.1\r\n\r\n", "k".repeat(3 * HEAD_BYTES_MAX));
        for (request, pipe_bytes) in [
            ("GET / HTTP/1.1\r\nhost: a\r\n\r\n", 1),
            ("DELETE /k HTTP/1.0\n\n", 7),
            (&upload, 1 << 10),
            (&long, 1 << 10),
        ] {
            let reply = reply_to(request.as_bytes(), pipe_bytes).await;
            let (head, body) = reply.split_once("\r\n\r\n").unwrap();
            assert!(head.starts_with("HTTP/1.1 400 "), "{head}");
            assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{reply}");
            assert!(body.contains("https://") && body.contains("\"retryable\":false"), "{body}");
        }
        assert!(reply_to(b"HEAD / HTTP/1.1\r\n\r\n", 64).await.ends_with("close\r\n\r\n"));
        let own = reply_to(b"GET / HTTP/1.1\r\nSec-Flotilla: 1\r\n\r\n", 64).await;
        assert!(own.contains("\"retryable\":true"), "{own}");
    }

    /// Other protocols are closed at once without a byte, and an unfinished request when the timeout ends.
    #[tokio::test(start_paused = true)]
    async fn other_input_gets_no_response() {
        let began = Instant::now();
        for input in [&b"PING\r\n"[..], b"GET key\r\n", b"*1\r\n$4\r\nPING\r\n", b"\0\x13\0\x01"] {
            assert_eq!(reply_to(input, 64).await, "");
        }
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert_eq!(reply_to(b"GET / HTTP/1.1\r\nhost", 64).await, "");
        assert_eq!(began.elapsed(), REJECTION_TIMEOUT);
    }
}
