//! What a worker can do.

use crate::turn::Turn;
use client::{Code, Error};
use futures_util::future::BoxFuture;
use serde_json::Value;
use std::sync::Arc;

/// Where a worker serves its files to other workers by default: only workers on the same machine reach it.
pub const LOOPBACK: &str = "127.0.0.1:0";

/// The [extension](service_host::Service::extension) by which a service adds kinds of tasks to every worker. It makes the hands
/// of one worker, which other workers reach at the given address.
pub type HandFactory = fn(&str) -> Vec<Arc<dyn Hand>>;

/// Does tasks of one kind.
pub trait Hand: Send + Sync + 'static {
    /// The kind, as orders name it.
    fn kind(&self) -> &'static str;

    /// Whether attempts need a folder, and the files of their orders in it. A worker none of whose hands does makes none.
    fn needs_folder(&self) -> bool {
        true
    }

    /// Makes one attempt at a task; what it returns is the task's result. Once [`Turn::over`] has resolved it has a moment to end
    /// what it has started, and is dropped then.
    fn work(&self, turn: Turn) -> BoxFuture<'static, Result<Value, Trouble>>;
}

/// Why an attempt failed, for people, and whether another one may help.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// Another attempt may do better.
    Again(String),
    /// It would fail again.
    Never(String),
}

/// Whether the cluster will refuse the same request again, until an operator changes a token or a limit.
pub fn is_permanent(error: &Error) -> bool {
    matches!(
        error,
        Error::Config { .. }
            | Error::Rejected {
                code: Code::BadRequest
                    | Code::KeyTooLarge
                    | Code::ValueTooLarge
                    | Code::BatchTooLarge
                    | Code::Forbidden
                    | Code::Unauthorized,
                ..
            }
    )
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Self {
        if is_permanent(&error) { Self::Never(error.to_string()) } else { Self::Again(error.to_string()) }
    }
}

impl From<std::io::Error> for Trouble {
    fn from(error: std::io::Error) -> Self {
        Self::Again(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request that the cluster will always refuse fails the task at once, and one that it may accept later does not.
    #[test]
    fn permanent_rejections_are_not_retried() {
        let trouble = |code| Trouble::from(Error::Rejected { code, message: "the reason".to_owned() });
        assert!(matches!(trouble(Code::Forbidden), Trouble::Never(why) if why.contains("the reason")));
        assert!(matches!(trouble(Code::InsufficientStorage), Trouble::Again(_)));
    }
}
