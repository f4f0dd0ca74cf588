//! Signs, sends and retries S3 requests. A signed URL grants access, so no error or log may show one.

use super::endpoint::S3Endpoint;
use crate::observer::Observer;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use client::any_node::format_error_chain;
use common::backoff::Backoff;
use common::terminal_escape::escape_line;
use common::units::to_millis;
use jiff::Timestamp;
use md5::{Digest, Md5};
use raftstore::{SystemClock, WallClockSource};
use reqwest::header::{DATE, HeaderMap, HeaderName};
use reqwest::{Method, StatusCode, Url};
use rusty_s3::S3Action;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, sleep};

/// An attempt gets this long, and the time that its bytes take at the slowest rate.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
const BYTES_PER_SECOND_MIN: usize = 64 << 10;

/// How long to retry after a request's first failure.
const RETRY_TIME: Duration = Duration::from_secs(60);
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Signatures are backdated by the tolerance, since some stores refuse any from the future.
const CLOCK_TOLERANCE_MS: u64 = 30_000;
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(600);

const RESPONSE_BYTES_MAX: usize = 16 << 20;

const AMAZON_NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// Sends requests to one bucket.
pub(super) struct S3Transport {
    pub(super) endpoint: S3Endpoint,
    pub(super) observer: Arc<dyn Observer>,
    /// What to add to this machine's clock to get the store's.
    clock_offset_ms: AtomicI64,
    /// Whether the store has refused the credentials since this was last cleared.
    pub(super) was_refused: AtomicBool,
}

/// What a request transfers.
pub(super) enum S3Payload {
    Empty,
    Body(Bytes),
    Range { offset: u64, length: usize },
}

pub(super) struct S3Response {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl S3Transport {
    pub(super) fn new(endpoint: S3Endpoint, observer: Arc<dyn Observer>) -> Self {
        Self { endpoint, observer, clock_offset_ms: AtomicI64::new(0), was_refused: AtomicBool::new(false) }
    }

    /// Sends a request that may be repeated. The error is `NotFound` for a missing object or upload, and `TimedOut` after all retries.
    pub(super) async fn send_action<'a, A: S3Action<'a>>(
        &self,
        mut action: A,
        payload: S3Payload,
    ) -> io::Result<S3Response> {
        let method = Method::from_bytes(A::METHOD.to_str().as_bytes()).expect("a standard method");
        let header = payload.header();
        if let Some((name, value)) = header.clone() {
            action.headers_mut().insert(name, value);
        }
        let (mut delays, mut deadline) = (RETRY_DELAYS, None);
        loop {
            let offset_ms = self.clock_offset_ms.load(Ordering::Relaxed);
            let signed_ms =
                SystemClock.now_ms().saturating_add_signed(offset_ms).saturating_sub(CLOCK_TOLERANCE_MS);
            let time = Timestamp::from_millisecond(signed_ms.cast_signed()).map_err(io::Error::other)?;
            let url = action.sign_with_time(SIGNATURE_LIFETIME, &time);
            let why = match self.send_once(method.clone(), url, header.as_ref(), &payload).await {
                Ok(Some(response)) if response.is_success(&method) => return Ok(response),
                Ok(None) => "the response is too long".to_owned(),
                Ok(Some(response)) => {
                    let was_misdated = self.clock_offset_ms.load(Ordering::Relaxed).abs_diff(offset_ms)
                        > CLOCK_TOLERANCE_MS / 2;
                    if !was_misdated && !response.is_transient() {
                        self.was_refused.fetch_or(response.refuses_credentials(&method), Ordering::Relaxed);
                        return Err(response.to_error());
                    }
                    response.to_error().to_string()
                }
                Err(error) if is_untrusted_certificate(&error) => {
                    let why = format_error_chain(error);
                    return Err(io::Error::other(format!(
                        "{why}; AWS_CA_BUNDLE names the authorities to trust"
                    )));
                }
                Err(error) => format_error_chain(error),
            };
            let store = self.endpoint.bucket.base_url();
            match deadline {
                None => {
                    self.observer.warn(&format!("a request to {store} failed and is retried: {why}"));
                    deadline = Some(Instant::now() + RETRY_TIME);
                }
                Some(deadline) if Instant::now() < deadline => {}
                Some(_) => {
                    return Err(io::Error::new(
                        ErrorKind::TimedOut,
                        format!("{store} is unavailable: {why}"),
                    ));
                }
            }
            sleep(delays.next_delay()).await;
        }
    }

    /// `None` if the response is too long.
    async fn send_once(
        &self,
        method: Method,
        url: Url,
        header: Option<&(&'static str, String)>,
        payload: &S3Payload,
    ) -> reqwest::Result<Option<S3Response>> {
        let mut request = self.endpoint.http.request(method, url);
        if let Some((name, value)) = header {
            request = request.header(*name, value);
        }
        let (request, bytes) = match payload {
            S3Payload::Empty => (request, 0),
            S3Payload::Body(body) => {
                (request.header("content-length", body.len()).body(body.clone()), body.len())
            }
            S3Payload::Range { length, .. } => (request, *length),
        };
        let timeout = ATTEMPT_TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
        let mut response = request.timeout(timeout).send().await?;
        let (headers, mut body) = (std::mem::take(response.headers_mut()), Vec::new());
        if let Some(offset_ms) =
            header_time_ms(&headers, DATE).and_then(|ms| ms.checked_signed_diff(SystemClock.now_ms()))
        {
            self.clock_offset_ms.store(offset_ms, Ordering::Relaxed);
        }
        while let Some(chunk) = response.chunk().await? {
            body.extend_from_slice(&chunk);
            if body.len() > RESPONSE_BYTES_MAX {
                return Ok(None);
            }
        }
        Ok(Some(S3Response { status: response.status(), headers, body: body.into() }))
    }
}

impl S3Payload {
    fn header(&self) -> Option<(&'static str, String)> {
        match self {
            Self::Empty => None,
            // The store refuses a body that was damaged on its way.
            Self::Body(body) => Some(("content-md5", BASE64_STANDARD.encode(Md5::digest(body)))),
            Self::Range { offset, length } => {
                Some(("range", format!("bytes={offset}-{}", offset + *length as u64 - 1)))
            }
        }
    }
}

impl S3Response {
    pub(super) fn parse_xml<T, E: std::fmt::Display>(
        &self,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> io::Result<T> {
        parse(&with_amazon_namespace(&String::from_utf8_lossy(&self.body)))
            .map_err(|why| io::Error::other(format!("the response is not S3's: {why}")))
    }

    /// The completion of an upload may fail after its status has been sent.
    fn is_success(&self, method: &Method) -> bool {
        let is_late_error = method == Method::POST && !self.error_field("Code").is_empty();
        (self.status.is_success() && !is_late_error) || self.status == StatusCode::RANGE_NOT_SATISFIABLE
    }

    fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 200 | 408 | 429 | 500 | 502..=504)
            || ["RequestTimeout", "BadDigest", "OperationAborted"]
                .contains(&self.error_field("Code").as_str())
    }

    /// Good keys may lack the right to delete.
    fn refuses_credentials(&self, method: &Method) -> bool {
        (matches!(self.status.as_u16(), 401 | 403) && method != Method::DELETE)
            || ["ExpiredToken", "InvalidToken", "TokenRefreshRequired"]
                .contains(&self.error_field("Code").as_str())
    }

    fn to_error(&self) -> io::Error {
        let (code, message) = (self.error_field("Code"), self.error_field("Message"));
        let is_missing = self.status == StatusCode::NOT_FOUND && code != "NoSuchBucket";
        let region = self
            .headers
            .get("x-amz-bucket-region")
            .map(|region| format!(" (the bucket is in {})", escape_line(region)));
        let why = format!(
            "the store answered {} {code}: {message}{}",
            self.status.as_u16(),
            region.unwrap_or_default()
        );
        io::Error::new(if is_missing { ErrorKind::NotFound } else { ErrorKind::Other }, why)
    }

    /// Other fields of an error repeat the request, with its session token.
    fn error_field(&self, name: &str) -> String {
        let text = String::from_utf8_lossy(&self.body);
        let field = text.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split('<').next());
        escape_line(field.unwrap_or_default())
    }
}

/// Gives the root element Amazon's namespace, the only one that rusty-s3 reads. Google has its own, and some stores have none.
fn with_amazon_namespace(xml: &str) -> String {
    let root = xml.match_indices('<').find(|(at, _)| xml[at + 1..].starts_with(char::is_alphabetic));
    let Some((start, _)) = root else { return xml.to_owned() };
    let Some(length) = xml[start..].find('>') else { return xml.to_owned() };
    let tag = xml[start..start + length].trim_end_matches('/');
    let words = Vec::from_iter(tag.split_whitespace().filter(|word| !word.starts_with("xmlns=")));
    format!("{} xmlns=\"{AMAZON_NAMESPACE}\"{}", words.join(" "), &xml[start + tag.len()..])
}

/// A date in a response, in milliseconds since 1970.
pub(super) fn header_time_ms(headers: &HeaderMap, name: HeaderName) -> Option<u64> {
    let time = httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok()?;
    time.duration_since(UNIX_EPOCH).ok().map(to_millis)
}

fn is_untrusted_certificate(error: &reqwest::Error) -> bool {
    matches!(common::error::find_cause::<rustls::Error>(error), Some(rustls::Error::InvalidCertificate(_)))
}
