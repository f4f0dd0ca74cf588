//! What the clients of a run asked and were answered: all that a workload judges.
//!
//! A client has one operation at a time. It *invokes* it, and the operation completes as *ok*, as *fail*, if it
//! certainly had no effect, or as *info*, if it may take effect at any later time, or never.

use serde_json::{Value, json};
use std::time::Duration;

/// The operations of a run, without `init` and the workload's setup.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// How many nodes ran.
    pub nodes: usize,
    /// In the order of their invocation. An index into this list names an operation in a verdict.
    pub operations: Vec<Operation>,
}

/// One request and what came of it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Operation {
    /// Counts from 0. A client keeps its number after a timeout, and stays with its node except in a scenario.
    pub client: usize,
    /// Counts from 0.
    pub node: usize,
    /// Whether this is a final read, sent after the network healed and all other operations completed.
    pub is_final: bool,
    /// The request's body, without `msg_id`.
    pub request: Value,
    /// Since the start of the run. No two invocations or completions of a history have the same time.
    pub invoked: Duration,
    /// When the reply came, or the client gave up.
    pub completed: Duration,
    pub completion: Completion,
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Completion {
    /// The reply's body, without `msg_id` and `in_reply_to`. It has passed the workload's `check_reply`.
    Ok(Value),
    /// A definite error: the operation had no effect, and never will.
    Fail(ErrorReply),
    /// An indefinite error, or no reply in time, which has code 0.
    Info(ErrorReply),
}

/// The body of a reply of type `error`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ErrorReply {
    pub code: i64,
    pub text: String,
}

/// The invocation or the completion of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryEvent {
    pub time: Duration,
    /// An index into [`History::operations`].
    pub operation: usize,
    pub is_completion: bool,
}

impl History {
    /// The invocations and completions of the operations with these indexes, in the order of time.
    pub fn events(&self, operations: impl IntoIterator<Item = usize>) -> Vec<HistoryEvent> {
        let both = |operation: usize| {
            let Operation { invoked, completed, .. } = self.operations[operation];
            [(invoked, false), (completed, true)].map(|(time, is_completion)| HistoryEvent {
                time,
                operation,
                is_completion,
            })
        };
        let mut events: Vec<HistoryEvent> = operations.into_iter().flat_map(both).collect();
        events.sort_unstable();
        events
    }

    /// The operations whose request has the type `kind`, with their indexes.
    pub fn of_kind<'h>(&'h self, kind: &'h str) -> impl DoubleEndedIterator<Item = (usize, &'h Operation)> {
        self.operations.iter().enumerate().filter(move |(_, operation)| operation.kind() == kind)
    }

    /// The index of the operation that was invoked at this time.
    pub fn index_of(&self, invoked: Duration) -> usize {
        self.operations.partition_point(|operation| operation.invoked < invoked)
    }

    /// An event as a line of `history.jsonl`.
    pub fn event_json(&self, event: HistoryEvent) -> Value {
        let operation = &self.operations[event.operation];
        let error = |error: &ErrorReply| json!({"type": "error", "code": error.code, "text": error.text});
        let (kind, body) = match &operation.completion {
            _ if !event.is_completion => ("invoke", operation.request.clone()),
            Completion::Ok(reply) => ("ok", reply.clone()),
            Completion::Fail(reply) => ("fail", error(reply)),
            Completion::Info(reply) => ("info", error(reply)),
        };
        json!({
            "time_ms": event.time.as_secs_f64() * 1000.0, "type": kind, "operation": event.operation,
            "client": client_id(operation.client), "node": node_id(operation.node),
            "final": operation.is_final, "body": body,
        })
    }
}

impl Operation {
    /// The request's `type`.
    pub fn kind(&self) -> &str {
        self.request["type"].as_str().unwrap_or_default()
    }

    /// The reply's body, if the operation is ok.
    pub fn reply(&self) -> Option<&Value> {
        match &self.completion {
            Completion::Ok(reply) => Some(reply),
            Completion::Fail(_) | Completion::Info(_) => None,
        }
    }

    /// Whether the operation certainly had no effect.
    pub fn has_failed(&self) -> bool {
        matches!(self.completion, Completion::Fail(_))
    }
}

/// The name of a node in messages. Maelstrom counts from `n0` too.
pub(crate) fn node_id(node: usize) -> String {
    format!("n{node}")
}

/// The name of a client in messages.
pub(crate) fn client_id(client: usize) -> String {
    format!("c{client}")
}

#[cfg(test)]
impl History {
    /// Adds an operation that starts after all others have completed, by the client with its node's number.
    pub fn then(&mut self, node: usize, request: Value, completion: Completion) -> &mut Operation {
        let index = self.operations.len();
        let invoked = Duration::from_millis(10 * index as u64);
        let completed = invoked + Duration::from_millis(5);
        self.nodes = self.nodes.max(node + 1);
        let operation =
            Operation { client: node, node, is_final: false, request, invoked, completed, completion };
        self.operations.push(operation);
        &mut self.operations[index]
    }
}
