//! Answers as Consul gives them: JSON with an index to wait from, and errors in plain words.

use axum::Json;
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use client::{Code, Error};
use serde_json::Value;
use std::fmt;

/// Clients wait from the number that this holds.
const INDEX: HeaderName = HeaderName::from_static("x-consul-index");

/// Clients ask whether what they were told may be old.
const KNOWN_LEADER: HeaderName = HeaderName::from_static("x-consul-knownleader");
const LAST_CONTACT: HeaderName = HeaderName::from_static("x-consul-lastcontact");

/// An answer that clients can wait for changes of.
#[derive(Debug)]
pub(crate) struct Indexed {
    pub(crate) index: u64,
    pub(crate) value: Value,
}

impl IntoResponse for Indexed {
    fn into_response(self) -> Response {
        (indexed(self.index, true), Json(self.value)).into_response()
    }
}

/// The headers of an answer that clients can wait for changes of.
pub(crate) fn indexed(index: u64, has_leader: bool) -> [(HeaderName, String); 3] {
    let [known_leader, last_contact] = read_headers(has_leader);
    // Clients take 0 for an error.
    [(INDEX, index.max(1).to_string()), known_leader, last_contact]
}

/// The headers of every read; Go's client fails without them.
pub(crate) fn read_headers(has_leader: bool) -> [(HeaderName, String); 2] {
    [(KNOWN_LEADER, has_leader.to_string()), (LAST_CONTACT, "0".into())]
}

/// Why nothing was done, as people and Consul's clients read it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    status: StatusCode,
    why: String,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, why: impl Into<String>) -> Self {
        Self { status, why: why.into() }
    }

    pub(crate) fn bad_request(why: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why)
    }

    pub(crate) fn not_found(why: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, why)
    }

    /// What Consul's servers refuse and its agents hand on.
    pub(crate) fn failed(why: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, why)
    }

    /// Names a parameter, header or field of Consul's that cannot be honoured; `kind` says which of these it is.
    pub(crate) fn unsupported(kind: &str, name: &str) -> Self {
        Self::bad_request(format!("flotilla does not support the {kind} {name:?}"))
    }

    pub(crate) fn unknown_path(path: &str) -> Self {
        Self::not_found(format!("flotilla does not answer this path of Consul's: {path}"))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match &error {
            Error::Rejected { code: Code::BadRequest, message } => Self::bad_request(message),
            Error::Rejected { code: Code::ValueTooLarge | Code::KeyTooLarge, .. } => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string())
            }
            // Clients try again whatever is 500, as they do when Consul has no leader.
            _ => Self::failed(error.to_string()),
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.status, self.why).into_response()
    }
}
