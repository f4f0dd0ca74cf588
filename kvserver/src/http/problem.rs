//! Errors as HTTP tells them: `application/problem+json` (RFC 9457) with the three things that a caller acts on:
//! `code`, `retryable` and `outcome`.
//!
//! It must never soften an outcome: what may have taken effect says `unknown`, whatever the status.

use crate::http::request_id::RequestId;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{
    ACCEPT_ENCODING, ALLOW, CONTENT_TYPE, ETAG, HeaderName, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE,
};
use hyper::{Response, StatusCode};
use proto::{Code, ControllerError, Error, Outcome, Version};
use schemars::JsonSchema;
use serde::Serialize;
use std::borrow::Cow;

/// The content type of every error.
pub(crate) const PROBLEM_TYPE: &str = "application/problem+json";

/// A key's version.
pub(crate) const VERSION: HeaderName = HeaderName::from_static("flotilla-version");

/// After which time to try again what was refused for now.
const RETRY_AFTER_SECONDS: &str = "1";

/// An error on its way out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    pub(crate) detail: String,
    pub(crate) retryable: bool,
    pub(crate) outcome: Outcome,
    /// The key's version, where a condition on it failed.
    pub(crate) current: Option<Version>,
    /// What would be taken instead, under the name that HTTP has for it.
    pub(crate) instead: Option<(HeaderName, Cow<'static, str>)>,
}

/// Every code that there is. A document with another one would be unknown to clients that are made from the API's description.
const CODES: &[&str] = &[
    "bad_request",
    "bad_cursor",
    "https_required",
    "host_not_allowed",
    "other_site",
    "unknown_path",
    "unknown_space",
    "contended",
    "lease_ended",
    "space_name_used",
    "method_not_allowed",
    "request_timeout",
    "unsupported_media_type",
    "not_found",
    "version_mismatch",
    "key_too_large",
    "value_too_large",
    "batch_too_large",
    "not_leader",
    "no_leader",
    "timeout",
    "overloaded",
    "too_stale",
    "unavailable",
    "internal",
    "idempotency_key_reused",
    "idempotency_key_not_taken",
    "session_expired",
    "sequence_out_of_window",
    "wrong_group",
    "insufficient_storage",
    "forbidden",
    "unauthorized",
    "epoch_mismatch",
    "stale",
    "unborn",
    "born",
    "invalid",
    "unknown_node",
    "unknown_group",
    "unknown_shard",
    "group_id_used",
    "group_leaving",
    "last_group",
    "group_in_use",
    "no_place",
    "no_quorum",
    "node_in_use",
    "shard_moving",
    "shard_there",
    "shard_not_moving",
    "epoch_ahead",
    "epoch_forgotten",
    "level_too_low",
    "earlier_build",
    "transfer_refused",
];

/// The document's members, in their order.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Problem")]
pub(crate) struct Document<'a> {
    r#type: String,
    title: &'static str,
    status: u16,
    detail: &'a str,
    #[schemars(extend("enum" = CODES))]
    code: &'static str,
    /// Whether the same request may succeed when it is sent again.
    retryable: bool,
    /// Whether this request may have taken effect all the same; says nothing of earlier ones under the same Idempotency-Key.
    #[schemars(extend("enum" = ["none", "unknown"]))]
    outcome: &'static str,
    /// With version_mismatch: the key's version.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    version: Option<u64>,
    /// Missing only with `https_required`.
    #[schemars(skip_serializing_if = "String::is_empty")]
    request_id: String,
}

impl Problem {
    fn new(status: StatusCode, code: &'static str, detail: impl Into<String>) -> Self {
        let (detail, outcome) = (detail.into(), Outcome::None);
        Self { status, code, detail, retryable: false, outcome, current: None, instead: None }
    }

    /// The request is wrong in itself.
    pub(crate) fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", detail)
    }

    /// The cursor is not one that this listing gave out.
    pub(crate) fn bad_cursor(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_cursor", detail)
    }

    /// The node that an operator chose cannot lead the group.
    pub(crate) fn transfer_refused(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "transfer_refused", detail)
    }

    /// Nothing is served under this path.
    pub(crate) fn unknown_path() -> Self {
        Self::new(StatusCode::NOT_FOUND, "unknown_path", "nothing is served under this path")
    }

    /// The path exists, the method does not.
    pub(crate) fn method_not_allowed(allow: String) -> Self {
        let detail = format!("this path has the methods {allow}");
        let problem = Self::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", detail);
        Self { instead: Some((ALLOW, allow.into())), ..problem }
    }

    /// A browser may be misused to ask this.
    pub(crate) fn forbidden(code: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, code, detail)
    }

    /// The body did not arrive in time.
    pub(crate) fn request_timeout(detail: impl Into<String>) -> Self {
        let problem = Self::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", detail);
        Self { retryable: true, ..problem }
    }

    /// The body is of a kind that is not read here.
    pub(crate) fn unsupported_media_type(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", detail)
    }

    /// The body is compressed, and nothing here would tell its readers.
    pub(crate) fn unsupported_encoding(given: &str) -> Self {
        let detail = format!(
            "bodies are taken as they are and values handed out without a content-encoding, which {given} would be \
             lost: send the body decoded, or leave the header out if readers know what they get"
        );
        Self { instead: Some((ACCEPT_ENCODING, "identity".into())), ..Self::unsupported_media_type(detail) }
    }

    /// The request is right but for its name: under that it is to take effect once, and nothing would see to it.
    pub(crate) fn not_once(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_not_taken", detail)
    }

    /// A condition on a key that was read did not hold.
    pub(crate) fn version_mismatch(current: Version) -> Self {
        let message = format!("the condition does not hold, key is at version {current}");
        Self::from(Error::new(Code::VersionMismatch { current }, message))
    }

    /// The service answered something that was not asked.
    pub(crate) fn internal(detail: &'static str, outcome: Outcome) -> Self {
        Self::from(Error { code: Code::Internal, outcome, message: detail.into() })
    }

    /// The outcome as it is written.
    pub(crate) fn outcome(&self) -> &'static str {
        self.outcome.name()
    }

    /// The document for the request `id`.
    pub(crate) fn document(&self, id: RequestId) -> Vec<u8> {
        debug_assert!(CODES.contains(&self.code), "a code that is not told of: {}", self.code);
        let document = Document {
            r#type: format!("urn:flotilla:error:{}", self.code),
            title: self.status.canonical_reason().unwrap_or("Error"),
            status: self.status.as_u16(),
            detail: &self.detail,
            code: self.code,
            retryable: self.retryable,
            outcome: self.outcome(),
            version: self.current.map(|version| version.0),
            request_id: id.to_string(),
        };
        serde_json::to_vec(&document).expect("a document of strings and numbers is always JSON")
    }

    /// Whether the caller is asked to come back: 429 and 503.
    pub(crate) fn asks_to_wait(&self) -> bool {
        matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
    }

    /// The answer to the request `id`.
    pub(crate) fn into_response(self, id: RequestId) -> Response<Full<Bytes>> {
        let mut response = Response::new(Full::new(Bytes::from(self.document(id))));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_TYPE));
        if let Some(current) = self.current {
            headers.insert(ETAG, etag(current));
            headers.insert(VERSION, HeaderValue::from(current.0));
        }
        if self.asks_to_wait() {
            headers.insert(RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_SECONDS));
        }
        if let Some((name, value)) = self.instead {
            headers
                .insert(name, HeaderValue::try_from(&*value).expect("names and commas are a header value"));
        }
        response
    }

    /// The whole answer as bytes, for a connection that hyper does not serve or no longer serves; the connection
    /// closes after it.
    pub(crate) fn into_message(self, id: RequestId) -> Vec<u8> {
        let document = self.document(id);
        let wait = if self.asks_to_wait() {
            format!("retry-after: {RETRY_AFTER_SECONDS}\r\n")
        } else {
            String::new()
        };
        let head = format!(
            "HTTP/1.1 {}\r\ncontent-type: {PROBLEM_TYPE}\r\nflotilla-request-id: {id}\r\n{wait}connection: close\r\ncontent-length: {}\r\n\r\n",
            self.status,
            document.len()
        );
        [head.into_bytes(), document].concat()
    }
}

/// A version as an entity tag: that of the map, or of whatever a key holds at it.
pub(crate) fn etag(version: Version) -> HeaderValue {
    HeaderValue::try_from(format!("\"{version}\"")).expect("digits in quotes are a header value")
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let retryable = error.retryable();
        let status = StatusCode::from_u16(error.code.http_status()).expect("codes have statuses of HTTP");
        let code = error.code.name();
        let current = match error.code {
            Code::VersionMismatch { current } => Some(current),
            _ => None,
        };
        Self {
            status,
            code,
            detail: error.message,
            retryable,
            outcome: error.outcome,
            current,
            instead: (status == StatusCode::UNAUTHORIZED).then(|| (WWW_AUTHENTICATE, "Bearer".into())),
        }
    }
}

impl From<ControllerError> for Problem {
    /// A refusal changed nothing.
    fn from(error: ControllerError) -> Self {
        use ControllerError as Of;
        let (bad, missing, conflict) = (StatusCode::BAD_REQUEST, StatusCode::NOT_FOUND, StatusCode::CONFLICT);
        let (status, code) = match error {
            Of::EpochMismatch { .. } => (conflict, "epoch_mismatch"),
            Of::Stale { .. } => (conflict, "stale"),
            Of::Unborn => (StatusCode::SERVICE_UNAVAILABLE, "unborn"),
            Of::Born => (conflict, "born"),
            Of::Invalid { .. } => (bad, "invalid"),
            Of::UnknownNode { .. } => (missing, "unknown_node"),
            Of::UnknownGroup { .. } => (missing, "unknown_group"),
            Of::UnknownShard { .. } => (missing, "unknown_shard"),
            Of::GroupIdUsed { .. } => (conflict, "group_id_used"),
            Of::GroupLeaving { .. } => (conflict, "group_leaving"),
            Of::LastGroup { .. } => (conflict, "last_group"),
            Of::GroupInUse { .. } => (conflict, "group_in_use"),
            Of::NoPlace { .. } => (conflict, "no_place"),
            Of::NoQuorum { .. } => (conflict, "no_quorum"),
            Of::NodeInUse { .. } => (conflict, "node_in_use"),
            Of::ShardMoving { .. } => (conflict, "shard_moving"),
            Of::ShardThere { .. } => (conflict, "shard_there"),
            Of::ShardNotMoving { .. } => (conflict, "shard_not_moving"),
            Of::EpochAhead { .. } => (missing, "epoch_ahead"),
            Of::EpochForgotten { .. } => (missing, "epoch_forgotten"),
            Of::UnknownSpace { .. } => (missing, "unknown_space"),
            Of::SpaceNameUsed { .. } => (conflict, "space_name_used"),
            Of::LevelTooLow { .. } => (conflict, "level_too_low"),
            Of::EarlierBuild { .. } => (conflict, "earlier_build"),
        };
        let passes = matches!(error, Of::Unborn | Of::GroupInUse { .. } | Of::ShardMoving { .. });
        Self { retryable: passes, ..Self::new(status, code, error.to_string()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A problem document is what clients were built against.
    #[test]
    fn golden_document() {
        let problem = Problem::version_mismatch(Version(7));
        let golden = r#"{"type":"urn:flotilla:error:version_mismatch","title":"Precondition Failed","status":412,"detail":"the condition does not hold, key is at version 7","code":"version_mismatch","retryable":false,"outcome":"none","version":7,"request_id":"0000000000000000000000000000002a"}"#;
        assert_eq!(String::from_utf8(problem.document(RequestId(42))).unwrap(), golden);
    }
}
