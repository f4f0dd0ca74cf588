//! Why a request about a file failed, in enough detail to decide whether to continue with the next file.

use super::request::ROOT_URL;
use crate::any_node::FailedRound;
use crate::{Code, Error, TlsMismatch};
use reqwest::StatusCode;

/// The failure of a transfer or a listing. The request may have taken effect at an earlier attempt, and is safe to repeat.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// A node refused the request, as every other node would.
    #[error("{}", describe_refusal(.status, .detail))]
    Refused {
        /// 404 if the file, bucket or upload is missing; 412 if the file was replaced; 507 if there is no room.
        status: StatusCode,
        /// The node's explanation.
        detail: Option<String>,
    },
    /// The nodes are down, hang, are busy or do not serve files.
    #[error("no node completed the request: {0}")]
    Unavailable(FailedRound),
    /// A node answered, but none could deliver this file. Other files may succeed.
    #[error("no node completed the request: {0}")]
    Unreadable(FailedRound),
    /// The local file of a request's body could not be read.
    #[error("cannot read the file: {0}")]
    LocalRead(String),
    /// The client and a node disagree about TLS.
    #[error("{node}: {mismatch}")]
    Tls {
        /// The node's address.
        node: String,
        /// What they disagree about.
        mismatch: TlsMismatch,
    },
    /// A successful reply is not the expected JSON.
    #[error("the reply to {target} is malformed: {reason}")]
    Malformed {
        /// The request's path and query.
        target: String,
        /// The parser's message.
        reason: String,
    },
    /// The settings or arguments are invalid, or the underlying [`Client`](crate::Client) found no node that serves files.
    #[error(transparent)]
    Client(#[from] Error),
}

impl FileError {
    pub(super) fn into_client_error(self) -> Error {
        let message = self.to_string();
        match self {
            Self::Refused { status, .. } => {
                let code = match status {
                    StatusCode::UNAUTHORIZED => Code::Unauthorized,
                    StatusCode::FORBIDDEN => Code::Forbidden,
                    StatusCode::INSUFFICIENT_STORAGE => Code::InsufficientStorage,
                    _ => Code::BadRequest,
                };
                Error::Rejected { code, message }
            }
            Self::Unavailable(round) | Self::Unreadable(round) => {
                Error::Unavailable { attempts: round.attempts, last: round.to_string() }
            }
            Self::LocalRead(_) => bad_request(message),
            Self::Tls { mismatch, .. } => Error::Config { field: mismatch.setting(), reason: message },
            Self::Malformed { reason, .. } => Error::Unavailable {
                attempts: 1,
                last: format!("invalid response from {ROOT_URL}: {reason}"),
            },
            Self::Client(error) => error,
        }
    }
}

pub(super) fn bad_request(message: String) -> Error {
    Error::Rejected { code: Code::BadRequest, message }
}

fn describe_refusal(status: &StatusCode, detail: &Option<String>) -> String {
    detail.clone().unwrap_or_else(|| format!("{ROOT_URL} answered {status}"))
}
