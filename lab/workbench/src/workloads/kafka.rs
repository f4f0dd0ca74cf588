//! `kafka`: append-only logs under string keys. Clients send messages, poll them, and commit how far they have read.
//!
//! `checker::partitioned_log` does not fit here: it holds a log to Kafka's own promises, such as dense offsets in real-time
//! order, which this workload does not make.

mod commits;
mod log;
#[cfg(test)]
mod tests;

use crate::history::{History, Operation};
use crate::verdict::{Verdict, Violation};
use crate::workload::{RequestContext, Workload, WorkloadDefinition};
use common::btree::CollectBTree;
use log::{ObservedLogs, offsets, polled};
use rand::RngExt as _;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const DEFINITION: WorkloadDefinition = WorkloadDefinition {
    name: "kafka",
    aliases: &["log"],
    summary: "Keep append-only logs, as Kafka does",
    messages: r#"  {"type": "send", "key": "1", "msg": 35}
    -> {"type": "send_ok", "offset": 4}
  {"type": "poll", "offsets": {"1": 4, "2": 0}}
    -> {"type": "poll_ok", "msgs": {"1": [[4, 35], [6, 41]]}}
  {"type": "commit_offsets", "offsets": {"1": 6}}
    -> {"type": "commit_offsets_ok"}
  {"type": "list_committed_offsets", "keys": ["1", "2"]}
    -> {"type": "list_committed_offsets_ok", "offsets": {"1": 6}}

Each key names a log. A message has one offset and an offset one message, on all
nodes. Offsets may have gaps, but those of one client's sends must grow. A poll
returns any number of [offset, message] pairs from the given offset on, in order
and without skipping one. It may lag, but the final polls must return every
acknowledged message. A client must not see a committed offset go back, or pass
a message that nobody committed. Replies may omit keys that have nothing yet."#,
    flags: |command| command,
    new: |_, _| Ok(Box::new(Kafka::default())),
};

/// How many keys are in use at a time.
const ACTIVE_KEYS: u64 = 3;
/// After this many requests a new key replaces the oldest, so that logs and replies stay short.
const REQUESTS_PER_KEY: u64 = 64;
/// How many final polls a node gets in one round. The next round continues where they ended.
const FINAL_POLLS_MAX: usize = 200;

/// An offset for each key.
type Offsets = BTreeMap<String, i64>;

#[derive(Default)]
struct Kafka {
    /// Where each client's next poll starts.
    positions: BTreeMap<usize, Offsets>,
    /// The highest offset that any client has asked to commit. Later commits are higher, so that a node may simply overwrite.
    commits: Offsets,
    /// Where each node's next final poll starts, and whether its last one got further.
    final_positions: BTreeMap<usize, (Offsets, bool)>,
    /// The keys that were sent to, each with offset 0.
    starts: Offsets,
}

impl Kafka {
    /// Commits what the client has polled beyond all earlier commits, if anything.
    fn commit(&mut self, client: usize, keys: &[String]) -> Option<Value> {
        let positions = self.positions.get(&client)?;
        let last_polled = keys.iter().filter_map(|key| Some((key.clone(), positions.get(key)? - 1)));
        let is_new = |(key, offset): &(String, i64)| offset > self.commits.get(key).unwrap_or(&-1);
        let offsets: Offsets = last_polled.filter(is_new).collect_map();
        self.commits.extend(offsets.clone());
        (!offsets.is_empty()).then(|| json!({"type": "commit_offsets", "offsets": offsets}))
    }

    fn poll(&self, client: usize, keys: &[String]) -> Value {
        let position = |key| self.positions.get(&client).and_then(|positions| positions.get(key)).copied();
        let offsets: Offsets = keys.iter().map(|key| (key.clone(), position(key).unwrap_or(0))).collect_map();
        json!({"type": "poll", "offsets": offsets})
    }
}

impl Workload for Kafka {
    fn request(&mut self, turn: &mut RequestContext) -> Value {
        let oldest = turn.number / REQUESTS_PER_KEY;
        let keys: Vec<String> = (oldest..oldest + ACTIVE_KEYS).map(|key| key.to_string()).collect();
        match turn.random.random_range(0..10) {
            0..4 => {
                let key = &keys[turn.random.random_range(0..keys.len())];
                self.starts.insert(key.clone(), 0);
                json!({"type": "send", "key": key, "msg": turn.number})
            }
            4..7 => self.poll(turn.client, &keys),
            7..9 => self.commit(turn.client, &keys).unwrap_or_else(|| self.poll(turn.client, &keys)),
            _ => json!({"type": "list_committed_offsets", "keys": keys}),
        }
    }

    fn check_reply(&self, request: &Value, reply: &Value) -> Result<(), String> {
        let is_offset = |offset: &Value| offset.as_i64().is_some_and(|offset| offset >= 0);
        let is_pair =
            |pair: &Value| pair.as_array().is_some_and(|pair| pair.len() == 2 && is_offset(&pair[0]));
        // Go encodes an empty list as null, and Maelstrom accepts that.
        let is_log = |log: &Value| log.is_null() || log.as_array().is_some_and(|log| log.iter().all(is_pair));
        let (is_valid, rule) = match request["type"].as_str() {
            Some("send") => (is_offset(&reply["offset"]), r#""offset" must be a whole number, 0 or more"#),
            Some("poll") => (
                reply["msgs"].as_object().is_some_and(|logs| logs.values().all(is_log)),
                r#""msgs" must map keys to lists of [offset, message] pairs, such as {"1": [[0, 35]]}"#,
            ),
            Some("list_committed_offsets") => (
                reply["offsets"].as_object().is_some_and(|offsets| offsets.values().all(Value::is_i64)),
                r#""offsets" must map keys to whole numbers, such as {"1": 6}; omit a key that has none"#,
            ),
            _ => return Ok(()),
        };
        if is_valid { Ok(()) } else { Err(rule.to_owned()) }
    }

    fn observe(&mut self, operation: &Operation) {
        let Some(reply) = operation.reply() else { return };
        if operation.is_final {
            let (positions, has_advanced) = self.final_positions.entry(operation.node).or_default();
            *has_advanced = advance(positions, operation);
            return;
        }
        let positions = self.positions.entry(operation.client).or_default();
        if operation.kind() == "list_committed_offsets" {
            // The client resumes as a restarted consumer would, so that it reads some messages again.
            for (key, position) in positions {
                *position = reply["offsets"][key].as_i64().unwrap_or(0).clamp(0, *position);
            }
        } else {
            advance(positions, operation);
        }
    }

    fn final_request(&mut self, node: usize, answered: usize) -> Option<Value> {
        let (positions, has_advanced) = self.final_positions.entry(node).or_default();
        let is_done =
            self.starts.is_empty() || answered == FINAL_POLLS_MAX || (answered > 0 && !*has_advanced);
        let mut offsets = self.starts.clone();
        offsets.extend(positions.clone());
        (!is_done).then(|| json!({"type": "poll", "offsets": offsets}))
    }

    fn has_converged(&self, history: &History) -> bool {
        // Further polls cannot undo a contradiction.
        ObservedLogs::of(history)
            .map_or(true, |logs| logs.first_unseen().is_none() || logs.check_polls().is_err())
    }

    fn judge(&self, history: &History) -> Verdict {
        check(history).unwrap_or_else(Verdict::Fail)
    }
}

fn check(history: &History) -> Result<Verdict, Violation> {
    let logs = ObservedLogs::of(history)?;
    logs.check_polls()?;
    logs.check_sends()?;
    commits::check(history, &logs)?;
    Ok(logs.judge_final_polls())
}

/// Moves the positions past the messages that a poll asked for and got. Returns whether any moved.
fn advance(positions: &mut Offsets, operation: &Operation) -> bool {
    let requested: BTreeMap<&str, i64> = offsets(&operation.request).collect_map();
    let mut has_advanced = false;
    for (key, records) in polled(operation) {
        if let (Some(from), Some((last, _))) = (requested.get(key), records.last())
            && last >= from
        {
            positions.insert(key.to_owned(), last.saturating_add(1));
            has_advanced = true;
        }
    }
    has_advanced
}
