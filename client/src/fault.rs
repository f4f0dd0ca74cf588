//! Classifies failed attempts. Each [`AttemptFailure`] states whether the operation may have taken effect, which is assumed unless a
//! reply rules it out.

use crate::transport::{Response, TransportError};
use crate::{Error, TlsMismatch};
use proto::{Code, FailureOutcome, ProblemCode};
use serde::Deserialize;
use std::num::NonZeroU128;
use std::time::Duration;

/// The `code` of the HTTP problem for records of a topic whose chunk is lost.
pub const DAMAGED_RECORDS_CODE: &str = "damaged_records";

/// Upper bound on a node's `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5);

/// The failure of one attempt.
#[derive(Clone, Debug)]
pub(crate) struct AttemptFailure {
    pub(crate) code: Code,
    /// Whether this attempt may have taken effect.
    pub(crate) outcome: FailureOutcome,
    /// Whether another attempt under the same stamp may succeed.
    pub(crate) retryable: bool,
    /// The retry delay that the node requested.
    pub(crate) retry_after: Option<Duration>,
    pub(crate) message: String,
    /// The node sent no response, or an unhealthy one, so other nodes are preferred.
    pub(crate) node_failed: bool,
    pub(crate) cause: AttemptFailureCause,
    /// Known once a batch carried the attempt.
    pub(crate) request_id: Option<NonZeroU128>,
}

/// The kinds of failure that callers treat differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AttemptFailureCause {
    /// The node answered with an error that none of the next three describes.
    Rejection,
    /// The node does not serve the path. One with a later build or more services may.
    UnknownPath,
    /// The node serves the path, but the resource does not exist.
    NotFound,
    /// The batch or its reply was too large; a smaller batch may succeed.
    Oversize,
    /// The response cannot be decoded.
    Malformed,
    /// No response came.
    NoResponse,
    /// Its batch stalled, or the one ahead of it. The next attempt goes with those of its own group only.
    Isolated,
    /// The address refuses connections.
    ConnectionRefused,
    /// The client and the node disagree about TLS.
    Tls(Box<TlsMismatch>),
}

/// The body of a refusal, `application/problem+json`.
#[derive(Deserialize)]
struct ProblemDetailsJson {
    code: String,
    #[serde(default)]
    detail: String,
    retryable: bool,
    #[serde(with = "ProblemOutcomeJson")]
    outcome: FailureOutcome,
}

#[derive(Deserialize)]
#[serde(remote = "FailureOutcome", rename_all = "lowercase")]
enum ProblemOutcomeJson {
    None,
    Unknown,
}

impl AttemptFailure {
    /// The attempt never left this process.
    pub(crate) fn not_sent(message: impl Into<String>) -> Self {
        Self::transport_failure(FailureOutcome::None, message.into())
    }

    /// The attempt may have reached a node, and no valid reply came back.
    pub(crate) fn no_answer(message: impl Into<String>) -> Self {
        Self::transport_failure(FailureOutcome::Unknown, message.into())
    }

    /// The attempt is taken out of the batches that groups share.
    pub(crate) fn isolated(outcome: FailureOutcome) -> Self {
        let fault = Self::transport_failure(outcome, "a batch for several groups has stalled".to_owned());
        Self { node_failed: false, cause: AttemptFailureCause::Isolated, ..fault }
    }

    fn transport_failure(outcome: FailureOutcome, message: String) -> Self {
        Self {
            code: Code::Unavailable,
            outcome,
            retryable: true,
            retry_after: None,
            message,
            node_failed: true,
            cause: AttemptFailureCause::NoResponse,
            request_id: None,
        }
    }

    /// A response with status 200 cannot be decoded.
    pub(crate) fn malformed_response(why: impl ToString) -> Self {
        Self { cause: AttemptFailureCause::Malformed, ..Self::no_answer(why.to_string()) }
    }

    /// The node answered this item of a batch with an error.
    pub(crate) fn from_reply_error(error: proto::Error) -> Self {
        let (retryable, fault) = (error.retryable(), Self::transport_failure(error.outcome, error.message));
        Self {
            retryable,
            code: error.code,
            node_failed: false,
            cause: AttemptFailureCause::Rejection,
            ..fault
        }
    }

    /// The node rejected a whole request. A rejection without details, such as a proxy's, counts as having no effect only if
    /// its status shows that the request was not processed.
    pub(crate) fn from_rejection(response: &Response) -> Self {
        let fault = match serde_json::from_slice::<ProblemDetailsJson>(&response.body) {
            Ok(problem) => Self::from_problem(response.status, problem),
            Err(_) => {
                let message = format!("unexplained status {}", response.status);
                let fault = match response.status {
                    429 => Self { code: Code::Overloaded, ..Self::not_sent(message) },
                    413 => Self { code: Code::BatchTooLarge, retryable: false, ..Self::not_sent(message) },
                    400..=407 | 409..=424 | 426..=499 => {
                        Self { code: Code::BadRequest, retryable: false, ..Self::not_sent(message) }
                    }
                    _ => Self::no_answer(message),
                };
                fault.with_cause_from_status(response.status)
            }
        };
        Self { retry_after: response.retry_after.map(|wait| wait.min(RETRY_AFTER_MAX)), ..fault }
    }

    /// The client's own node refused a whole request. The caller sees the same as over HTTP.
    pub(crate) fn from_local_rejection(error: proto::Error) -> Self {
        let (code, retryable) = (error.code.to_string(), error.retryable());
        let problem = ProblemDetailsJson { code, detail: error.message, retryable, outcome: error.outcome };
        Self::from_problem(error.code.http_status(), problem)
    }

    fn from_problem(
        status: u16,
        ProblemDetailsJson { code, detail, retryable, outcome }: ProblemDetailsJson,
    ) -> Self {
        // A service passes on the message of its own client.
        let prefix = status_prefix(status);
        let fault =
            Self::transport_failure(outcome, format!("{prefix}{}", detail.trim_start_matches(&prefix)));
        let fault = Self { code: parse_error_code(&code, retryable), retryable, ..fault }
            .with_cause_from_status(status);
        Self {
            cause: if code == ProblemCode::UnknownPath.name() {
                AttemptFailureCause::UnknownPath
            } else {
                fault.cause
            },
            ..fault
        }
    }

    fn with_cause_from_status(self, status: u16) -> Self {
        let cause = match status {
            404 if self.code == Code::BadRequest => AttemptFailureCause::NotFound,
            413 => AttemptFailureCause::Oversize,
            _ => AttemptFailureCause::Rejection,
        };
        let node_failed = !matches!(self.code, Code::Overloaded | Code::TooStale) && self.retryable;
        Self { cause, node_failed, ..self }
    }

    /// How long to wait if a rate limit refused the attempt. Such a limit holds at every node.
    pub(crate) fn rate_limit_delay(&self) -> Option<Duration> {
        let delay = proto::rate_limit_delay(&self.message).filter(|_| self.code == Code::Overloaded);
        delay.map(|delay| delay.min(RETRY_AFTER_MAX))
    }

    /// Whether the node responded at all.
    pub(crate) fn has_response(&self) -> bool {
        !matches!(
            self.cause,
            AttemptFailureCause::NoResponse
                | AttemptFailureCause::ConnectionRefused
                | AttemptFailureCause::Tls(_)
        )
    }

    /// Whether this is the state machine's own result for this write, which holds regardless of earlier attempts.
    pub(crate) fn is_state_machine_result(&self) -> bool {
        matches!(self.code, Code::NotFound | Code::VersionMismatch { .. })
            && self.outcome == FailureOutcome::None
    }

    /// The error that the caller gets if this was the only attempt.
    pub(crate) fn into_error(self) -> Error {
        match self.retryable {
            true => Error::unavailable(self.describe_failure()),
            false if self.cause == AttemptFailureCause::UnknownPath => {
                Error::rejected(Code::NotFound, format!("no node does this: {}", self.message))
            }
            false => Error::rejected(self.code, self.message),
        }
    }

    /// A description for the error that ends a call.
    pub(crate) fn describe_failure(&self) -> String {
        match self.request_id {
            Some(id) => format!("{}: {} (request {id:032x})", self.code, self.message),
            None => format!("{}: {}", self.code, self.message),
        }
    }
}

impl Error {
    /// The node's explanation, if it serves the route but has no such resource. The code of that rejection is `bad_request`.
    pub fn missing_resource(&self) -> Option<&str> {
        let Self::Rejected { message, .. } = self else { return None };
        message.strip_prefix(&status_prefix(404))
    }
}

/// Begins the message of a rejected request: [`Error::Rejected`] has no field for the status.
fn status_prefix(status: u16) -> String {
    format!("status {status}: ")
}

impl From<TransportError> for AttemptFailure {
    fn from(error: TransportError) -> Self {
        let message = error.to_string();
        match error {
            TransportError::NotSent(_) => Self::not_sent(message),
            TransportError::Refused(_) => {
                Self { cause: AttemptFailureCause::ConnectionRefused, ..Self::not_sent(message) }
            }
            TransportError::Misfit(misfit) => {
                Self { cause: AttemptFailureCause::Tls(misfit.into()), ..Self::not_sent(message) }
            }
            TransportError::NoAnswer(_) => Self::no_answer(message),
            TransportError::TooLarge { .. } => {
                Self { node_failed: false, cause: AttemptFailureCause::Oversize, ..Self::no_answer(message) }
            }
        }
    }
}

/// Parses a rejection's code. Unknown codes, codes with data and session codes map to a fallback by retryability; a rejected
/// batch never reached the state machine, which alone tracks sessions.
fn parse_error_code(name: &str, retryable: bool) -> Code {
    let plain = [
        Code::BadRequest,
        Code::KeyTooLarge,
        Code::ValueTooLarge,
        Code::BatchTooLarge,
        Code::NoLeader,
        Code::Timeout,
        Code::Overloaded,
        Code::TooStale,
        Code::Unavailable,
        Code::Internal,
        Code::InsufficientStorage,
        Code::Forbidden,
        Code::Unauthorized,
        Code::UnknownSpace,
        Code::Contended,
        Code::LeaseEnded,
    ];
    if name == DAMAGED_RECORDS_CODE {
        return Code::Internal;
    }
    let fallback = if retryable { Code::Unavailable } else { Code::BadRequest };
    plain.into_iter().find(|code| code.to_string() == name).unwrap_or(fallback)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn refusal(status: u16, body: &'static str) -> AttemptFailure {
        AttemptFailure::from_rejection(&Response {
            status,
            retry_after: Some(Duration::from_secs(3600)),
            body: Bytes::from(body),
            ..Response::default()
        })
    }

    /// The client trusts a rejection with details, and caps its retry delay.
    #[test]
    fn explained_refusals() {
        let fault =
            refusal(429, r#"{"code":"overloaded","detail":"full","retryable":true,"outcome":"none"}"#);
        assert_eq!(
            (fault.code, fault.outcome, fault.retryable),
            (Code::Overloaded, FailureOutcome::None, true)
        );
        assert_eq!(fault.retry_after, Some(RETRY_AFTER_MAX));
        let fault = refusal(504, r#"{"code":"timeout","retryable":true,"outcome":"unknown"}"#);
        assert_eq!(
            (fault.code, fault.outcome, fault.node_failed),
            (Code::Timeout, FailureOutcome::Unknown, true)
        );
        let fault = refusal(418, r#"{"code":"new_one","retryable":false,"outcome":"none"}"#);
        assert_eq!((fault.code, fault.retryable), (Code::BadRequest, false));
        let fault = refusal(409, r#"{"code":"session_expired","retryable":false,"outcome":"unknown"}"#);
        assert_eq!(
            (fault.code, fault.outcome),
            (Code::BadRequest, FailureOutcome::Unknown),
            "no word on a stamp"
        );
    }

    /// An unexplained failure of a server or a proxy may have taken effect; an unexplained refusal did not.
    #[test]
    fn unexplained_refusals() {
        for status in [500, 502, 503, 504, 408, 200, 302] {
            assert_eq!(refusal(status, "<html>").outcome, FailureOutcome::Unknown, "{status}");
        }
        for status in [400, 401, 403, 404, 413, 429] {
            assert_eq!(refusal(status, "<html>").outcome, FailureOutcome::None, "{status}");
        }
    }

    /// A rejection that has passed through a service names its status once.
    #[test]
    fn the_status_is_named_once() {
        let pass_on = |message: String| {
            AttemptFailure::from_local_rejection(proto::Error::new(Code::InsufficientStorage, message))
                .message
        };
        assert_eq!(pass_on(pass_on("full".to_owned())), "status 507: full");
    }

    /// An error has one outcome and one cause, also after it has passed through a service.
    #[test]
    fn the_cause_is_named_once() {
        let inner = AttemptFailure::from(TransportError::Refused("cannot connect".to_owned())).into_error();
        assert_eq!(inner.to_string(), "the request had no effect: cannot connect");
        assert!(
            matches!(&inner, Error::Unavailable { last, .. } if last.ends_with(": not sent: cannot connect"))
        );
        assert_eq!(Error::unavailable("no_leader: ").explanation(), "no_leader");
        let outer = AttemptFailure::from_local_rejection(proto::IntoError::into_error(inner));
        assert_eq!(
            Error::unanswered(2, outer.describe_failure(), true).to_string(),
            "the request may or may not have taken effect: cannot connect"
        );
        let denied = AttemptFailure::from_local_rejection(proto::Error::new(Code::Forbidden, "read only"));
        assert_eq!(denied.into_error().to_string(), "forbidden: read only");
        assert_eq!(Error::rejected(Code::Forbidden, "a:1: status 403: no").explanation(), "a:1: no");
    }
}
