//! Responses in Consul's format: JSON with an index for blocking queries, and plain-text errors.

use axum::Extension;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use client::{Code, Error, ErrorClass};
use service_host::ReservedBody;
use std::fmt;

/// The index that clients pass to their next blocking query.
const INDEX: HeaderName = HeaderName::from_static("x-consul-index");

/// Clients read this to judge whether a response may be stale.
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");

pub(crate) const JSON_HEADERS: [(HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];

/// A response that supports blocking queries.
#[derive(Debug)]
pub(crate) struct BlockingQueryResponse {
    pub(crate) index: u64,
    /// Holds its own memory.
    pub(crate) json: Body,
}

impl BlockingQueryResponse {
    /// For the agent's routes, which do not block.
    pub(crate) fn without_index(self) -> Response {
        (JSON_HEADERS, Extension(ReservedBody), self.json).into_response()
    }
}

impl IntoResponse for BlockingQueryResponse {
    fn into_response(self) -> Response {
        (index_headers(self.index, true), self.without_index()).into_response()
    }
}

/// The headers of a response that supports blocking queries.
pub(crate) fn index_headers(index: u64, has_leader: bool) -> [(HeaderName, String); 3] {
    let [known_leader, last_contact] = read_response_headers(has_leader);
    // Clients treat 0 as an error.
    [(INDEX, index.max(1).to_string()), known_leader, last_contact]
}

/// The headers of every read; Go's client fails without them.
pub(crate) fn read_response_headers(has_leader: bool) -> [(HeaderName, String); 2] {
    [(KNOWN_LEADER, has_leader.to_string()), (LAST_CONTACT, "0".into())]
}

/// An error response in Consul's format: a status and a plain-text message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConsulApiError {
    status: StatusCode,
    message: String,
}

impl ConsulApiError {
    /// Whether a read that failed with this error may succeed in pages. On a full node, a read that is too large gets 429.
    pub(crate) fn lacks_memory(&self) -> bool {
        matches!(self.status, StatusCode::PAYLOAD_TOO_LARGE | StatusCode::TOO_MANY_REQUESTS)
    }

    /// Ends the attempt to hold a whole listing.
    pub(crate) fn must_be_streamed() -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "the listing must be streamed")
    }

    /// The same error for a page of a streamed listing.
    pub(crate) fn into_page_error(self) -> Error {
        let code = if self.status == StatusCode::BAD_REQUEST { Code::BadRequest } else { Code::Internal };
        Error::Rejected { code, message: self.message }
    }

    pub(crate) fn new(status: StatusCode, why: impl Into<String>) -> Self {
        Self { status, message: why.into() }
    }

    pub(crate) fn bad_request(why: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why)
    }

    pub(crate) fn not_found(why: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, why)
    }

    /// A 500, as Consul's agents return for requests that its servers reject.
    pub(crate) fn internal(why: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, why)
    }

    /// Rejects an unsupported Consul parameter, header or field; `kind` says which of these it is.
    pub(crate) fn unsupported(kind: &str, name: &str) -> Self {
        Self::bad_request(format!("flotilla does not support the {kind} {name:?}"))
    }

    pub(crate) fn unknown_path(path: &str) -> Self {
        Self::not_found(format!("flotilla does not answer this path of Consul's: {path}"))
    }
}

impl fmt::Display for ConsulApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<Error> for ConsulApiError {
    fn from(error: Error) -> Self {
        // Clients retry a 500, as they do when Consul has no leader.
        let Error::Rejected { code, message } = &error else { return Self::internal(error.to_string()) };
        match code.class() {
            // As from Consul's own rate limits.
            ErrorClass::Overloaded => Self::new(StatusCode::TOO_MANY_REQUESTS, message),
            ErrorClass::Invalid => Self::bad_request(message),
            ErrorClass::TooLarge => Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
            ErrorClass::Unauthenticated
            | ErrorClass::PermissionDenied
            | ErrorClass::NotFound
            | ErrorClass::Conflict
            | ErrorClass::PreconditionFailed
            | ErrorClass::StorageFull
            | ErrorClass::Unavailable
            | ErrorClass::Timeout
            | ErrorClass::Internal => Self::internal(error.to_string()),
        }
    }
}

impl IntoResponse for ConsulApiError {
    fn into_response(self) -> Response {
        (self.status, self.message).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A read that fits an idle node but not a full one is repeated in pages.
    #[tokio::test(start_paused = true)]
    async fn a_full_node_reads_in_pages() {
        let memory = service_host::RequestMemory::with_capacity(200 << 20);
        memory.fit_into(0);
        let refused = memory.account("test", service_host::MemoryClass::Read).reserve(100 << 20).await;
        assert!(
            refused.is_err_and(
                |error| ConsulApiError::from(service_host::client_rejection(error)).lacks_memory()
            )
        );
    }

    /// Each code keeps its status.
    #[test]
    fn errors_of_codes() {
        let convert =
            |code| ConsulApiError::from(Error::Rejected { code, message: String::new() }).status.as_u16();
        let rows = [
            ("bad_request", 400),
            ("key_too_large value_too_large batch_too_large", 413),
            ("overloaded", 429),
        ];
        test_support::assert_code_table(convert, &rows, 500);
    }
}
