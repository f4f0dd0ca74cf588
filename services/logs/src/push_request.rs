//! What all pushes share: reading and decompressing a bounded body, the rate limit, and the durable append.
//!
//! Every refusal names the sender and is counted. A request that could not be parsed counts as one line.

use crate::pushed_lines::PushedLines;
use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::header::{CONTENT_ENCODING, RETRY_AFTER};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use common::decompression::{self, DecompressionError, append_snappy_block};
use flate2::read::{DeflateDecoder, MultiGzDecoder, ZlibDecoder};
use futures_util::StreamExt;
use proto::{Code, Error, FailureOutcome};
use service_cli::escape::escape_line;
use service_host::{
    BodyContentDoc, BudgetHolder, Caller, DocumentedInput, FairBudget, Host, Problem, Reservation, RouteDoc,
};
use service_lines::LineStore;
use service_segments::{run_blocking, sender_name};
use std::io::Read;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The limit of a body, both before and after decompression.
const BODY_BYTES_MAX: usize = 16 << 20;

/// The limit of all bodies that a node has received and not parsed yet.
const BUFFERED_BYTES_MAX: usize = 128 << 20;

/// Parsing takes a processor and several times the body's memory.
const PARSERS_MAX: usize = 4;

/// A request that brings lines.
pub(crate) struct PushRequest {
    pub(crate) headers: HeaderMap,
    sender: String,
    peer: Option<IpAddr>,
    holder: BudgetHolder,
    body: Body,
}

/// A problem, and for a sender that is too fast, how many seconds it should wait.
pub(crate) struct PushRefusal {
    problem: Problem,
    retry_after_seconds: Option<u64>,
}

/// Shared by a node's pushes.
struct PushLimits {
    buffered_bytes: Arc<FairBudget>,
    parsers: Arc<Semaphore>,
}

impl PushRequest {
    /// The host of lines that name none: the sender's address.
    pub(crate) fn default_host(&self) -> String {
        self.peer.map(|peer| peer.to_canonical().to_string()).unwrap_or_default()
    }

    /// Returns the number of lines once a majority has synced them. If one is too long, it stores the others and fails with
    /// `too_long_status`.
    pub(crate) async fn store(
        self,
        host: &Host,
        too_long_status: StatusCode,
        parse: impl FnOnce(&[u8], &mut PushedLines) -> Result<(), Problem> + Send + 'static,
    ) -> Result<usize, PushRefusal> {
        let (store, sender) = (LineStore::of(host), self.sender.clone());
        store.check_supported().map_err(Problem::from)?;
        let PushedLines { batch, too_long_count, first_too_long, .. } =
            self.parse_body(host, parse).await.map_err(|problem| count_refusal(&store, &sender, problem))?;
        let lines = batch.len();
        if let Err(limited) = store.admit(&sender, &batch) {
            store.senders().count_dropped(&sender, "rate_limit", lines as u64);
            let problem = Error::new(Code::Overloaded, limited.to_string()).into();
            return Err(PushRefusal {
                problem,
                retry_after_seconds: Some(limited.retry_after.as_secs() + 1),
            });
        }
        if lines > 0 {
            let appended = store.append(&sender, batch).await;
            appended.inspect_err(|_| store.senders().count_dropped(&sender, "unavailable", lines as u64))?;
        }
        let Some((source, error)) = first_too_long else { return Ok(lines) };
        store.senders().count_dropped(&sender, "too_long", too_long_count);
        let detail = format!(
            "refused {too_long_count} and stored {lines} of the lines from {} ({sender}); do not send them again: {error}",
            escape_line(source)
        );
        let mut problem = Problem::new(too_long_status, detail);
        problem.outcome = if lines > 0 { FailureOutcome::Unknown } else { FailureOutcome::None };
        Err(problem.into())
    }

    async fn parse_body(
        self,
        host: &Host,
        parse: impl FnOnce(&[u8], &mut PushedLines) -> Result<(), Problem> + Send + 'static,
    ) -> Result<PushedLines, Problem> {
        let limits = host.shared::<PushLimits>();
        let encoding = self.headers.get(CONTENT_ENCODING).map(|value| value.as_bytes().to_ascii_lowercase());
        let (body, memory) = read_body(self.body, &limits.buffered_bytes, &self.holder).await?;
        let parser = limits.parsers.clone().acquire_owned().await.expect("it is never closed");
        run_blocking(move || {
            let (_permits, mut lines) = ((memory, parser), PushedLines::default());
            parse(&decompress(&encoding.unwrap_or_default(), body)?, &mut lines).map(|()| lines)
        })
        .await?
    }
}

/// Decompresses Snappy's block format.
pub(crate) fn decompress_snappy(body: &[u8]) -> Result<Vec<u8>, Problem> {
    append_snappy_block(Vec::new(), body, BODY_BYTES_MAX)
        .map_err(|error| decompression_problem(error, "is not a block of Snappy"))
}

fn decompress(encoding: &[u8], body: Vec<u8>) -> Result<Vec<u8>, Problem> {
    match encoding {
        b"" | b"identity" => Ok(body),
        b"snappy" => decompress_snappy(&body),
        b"gzip" | b"x-gzip" => read_bounded(MultiGzDecoder::new(&body[..])),
        // HTTP means zlib by this name; Loki expects a bare stream.
        b"deflate" => read_bounded(ZlibDecoder::new(&body[..])).or_else(|problem| match problem.status {
            StatusCode::BAD_REQUEST => read_bounded(DeflateDecoder::new(&body[..])),
            _ => Err(problem),
        }),
        _ => Err(Problem::unsupported_media_type(format!(
            "the content-encoding must be gzip, deflate or snappy: {:.50}",
            escape_line(encoding)
        ))),
    }
}

fn read_bounded(decoder: impl Read) -> Result<Vec<u8>, Problem> {
    decompression::read_bounded(decoder, BODY_BYTES_MAX)
        .map_err(|error| decompression_problem(error, "does not match its content-encoding"))
}

fn decompression_problem(error: DecompressionError, fault: &str) -> Problem {
    match error {
        DecompressionError::TooLarge => too_large(),
        DecompressionError::Malformed(why) => Problem::bad_request(format!("the body {fault}: {why}")),
    }
}

/// Takes memory only as bytes arrive, so that a slow sender holds no more than it has sent.
async fn read_body(
    body: Body,
    memory: &Arc<FairBudget>,
    holder: &BudgetHolder,
) -> Result<(Vec<u8>, Reservation), Problem> {
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let reserve = |bytes: usize| {
        let permit = memory.try_reserve(holder, bytes);
        permit.ok_or_else(|| Error::new(Code::Overloaded, "too many lines are waiting to be parsed"))
    };
    let (mut chunks, mut bytes, mut permit) = (body.into_data_stream(), Vec::new(), reserve(0)?);
    while let Some(chunk) = chunks.next().await {
        let chunk =
            chunk.map_err(|error| Problem::request_timeout(format!("the body broke off: {error}")))?;
        if bytes.len() + chunk.len() > BODY_BYTES_MAX {
            return Err(too_large());
        }
        permit.merge(reserve(chunk.len())?);
        bytes.extend_from_slice(&chunk);
    }
    Ok((bytes, permit))
}

fn too_large() -> Problem {
    Problem::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!("the uncompressed body exceeds {BODY_BYTES_MAX} bytes"),
    )
}

fn count_refusal(store: &LineStore, sender: &str, mut problem: Problem) -> Problem {
    let reason = match problem.status {
        StatusCode::PAYLOAD_TOO_LARGE => "too_long",
        StatusCode::TOO_MANY_REQUESTS => "queue_full",
        _ => "malformed",
    };
    store.senders().count_dropped(sender, reason, 1);
    problem.detail = format!("stored none of the lines from {sender}: {}", problem.detail);
    problem
}

impl<S: Send + Sync> FromRequest<S> for PushRequest {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let (mut head, body) = request.into_parts();
        let caller = head.extensions.remove::<Caller>().unwrap_or_default();
        let peer = head.extensions.remove::<Option<IpAddr>>().flatten();
        let sender = sender_name(&caller, peer);
        let holder = head.extensions.remove().unwrap_or_default();
        Ok(Self { headers: head.headers, sender, peer, holder, body })
    }
}

impl DocumentedInput for PushRequest {
    fn document_input(doc: RouteDoc) -> RouteDoc {
        doc.with_required_body(BodyContentDoc::BYTES)
    }
}

impl From<Problem> for PushRefusal {
    fn from(problem: Problem) -> Self {
        Self { problem, retry_after_seconds: None }
    }
}

impl From<Error> for PushRefusal {
    fn from(error: Error) -> Self {
        Problem::from(error).into()
    }
}

impl IntoResponse for PushRefusal {
    fn into_response(self) -> Response {
        let mut response = self.problem.into_response();
        if let Some(seconds) = self.retry_after_seconds {
            response.headers_mut().insert(RETRY_AFTER, seconds.into());
        }
        response
    }
}

impl Default for PushLimits {
    fn default() -> Self {
        let buffered_bytes = FairBudget::new("logs bodies", BUFFERED_BYTES_MAX);
        Self { buffered_bytes, parsers: Arc::new(Semaphore::new(PARSERS_MAX)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};

    fn encode(mut encoder: impl Read) -> Vec<u8> {
        let mut bytes = Vec::new();
        encoder.read_to_end(&mut bytes).unwrap();
        bytes
    }

    /// Every encoding is decoded, and a body that is cut short or would expand beyond the limit is refused.
    #[test]
    fn bodies_are_decompressed_within_the_limit() {
        let level = Compression::fast();
        let status = |encoding: &str, body| {
            decompress(encoding.as_bytes(), body).map_err(|problem| problem.status.as_u16())
        };
        let text = b"one\ntwo\n".repeat(100);
        for (encoding, body) in [
            ("gzip", encode(GzEncoder::new(&text[..], level))),
            ("deflate", encode(ZlibEncoder::new(&text[..], level))),
            ("deflate", encode(DeflateEncoder::new(&text[..], level))),
            ("snappy", snap::raw::Encoder::new().compress_vec(&text).unwrap()),
        ] {
            assert_eq!(status(encoding, body[..body.len() / 2].to_vec()), Err(400), "{encoding}");
            assert_eq!(status(encoding, body), Ok(text.clone()), "{encoding}");
        }
        let mebibyte = encode(GzEncoder::new(&vec![0; 1 << 20][..], level));
        assert_eq!(status("gzip", mebibyte.repeat(1_000)), Err(413));
        assert_eq!(status("snappy", vec![0xff, 0xff, 0xff, 0x7f]), Err(413));
        assert_eq!(status("br", Vec::new()), Err(415));
    }
}
