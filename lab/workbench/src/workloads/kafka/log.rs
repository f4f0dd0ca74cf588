//! Reconstructs the logs from acknowledgements and polls, and holds each send and poll against them.
//!
//! Every message is sent once, so it identifies its send. Only offsets that a client saw count, so gaps are legal.

use crate::history::{History, Operation, client_id};
use crate::verdict::{Verdict, Violation};
use common::btree::CollectBTree;
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::Range;

/// The logs as the clients saw them, without contradictions.
pub(super) struct ObservedLogs<'h> {
    history: &'h History,
    /// By key and offset.
    records: BTreeMap<(&'h str, i64), Record<'h>>,
}

/// A message at an offset.
pub(super) struct Record<'h> {
    pub message: &'h Value,
    /// The operation that shows it there: its acknowledged send, or else the first poll.
    pub witness: usize,
    is_polled: bool,
    is_in_final_poll: bool,
}

/// The `offsets` of a request or reply.
pub(super) fn offsets(body: &Value) -> impl Iterator<Item = (&str, i64)> {
    let entries = body["offsets"].as_object().into_iter().flatten();
    entries.filter_map(|(key, offset)| Some((key.as_str(), offset.as_i64()?)))
}

/// The offsets and messages that a poll returned, by key. Other operations have none.
pub(super) fn polled(operation: &Operation) -> impl Iterator<Item = (&str, Vec<(i64, &Value)>)> {
    let reply = operation.reply().filter(|_| operation.kind() == "poll");
    reply.and_then(|reply| reply["msgs"].as_object()).into_iter().flatten().map(|(key, pairs)| {
        let pairs = pairs.as_array().into_iter().flatten();
        (key.as_str(), pairs.filter_map(|pair| Some((pair[0].as_i64()?, &pair[1]))).collect())
    })
}

/// The key and offset of a send that is ok.
fn acknowledged(send: &Operation) -> Option<(&str, i64)> {
    Some((send.request["key"].as_str()?, send.reply()?["offset"].as_i64()?))
}

impl<'h> ObservedLogs<'h> {
    pub fn of(history: &'h History) -> Result<Self, Violation> {
        let mut logs = Self { history, records: BTreeMap::new() };
        let mut sends = BTreeMap::new();
        // The offset of each send's message, and the operation that shows it.
        let mut places = BTreeMap::new();
        for (index, send) in history.of_kind("send") {
            sends.insert((send.request["key"].as_str(), send.request["msg"].as_u64()), index);
            if let Some((key, offset)) = acknowledged(send) {
                places.insert(index, (offset, index));
                logs.insert(key, offset, &send.request["msg"], index)?;
            }
        }
        for (index, poll) in history.of_kind("poll") {
            for (key, records) in polled(poll) {
                for (offset, message) in records {
                    let send = sends.get(&(Some(key), message.as_u64())).copied();
                    let send = check_origin(history, index, key, message, send)?;
                    let record = logs.insert(key, offset, message, index)?;
                    record.is_polled = true;
                    record.is_in_final_poll |= poll.is_final;
                    let (first, witness) = *places.entry(send).or_insert((offset, index));
                    if first != offset {
                        let text = format!(
                            "Message {message} was sent once, but log {key:?} holds it at offsets {first} and {offset}. \
                             Was it appended again on a retry, or does each node choose its own offsets?"
                        );
                        let violation = Violation::new("duplicate message", text);
                        if witness == index {
                            return Err(violation.showing(index, format!("{message} appears twice")));
                        }
                        return Err(violation
                            .showing(witness, at(message, first))
                            .showing(index, at(message, offset)));
                    }
                }
            }
        }
        Ok(logs)
    }

    fn insert(
        &mut self,
        key: &'h str,
        offset: i64,
        message: &'h Value,
        witness: usize,
    ) -> Result<&mut Record<'h>, Violation> {
        let new = Record { message, witness, is_polled: false, is_in_final_poll: false };
        let record = self.records.entry((key, offset)).or_insert(new);
        if record.message == message {
            return Ok(record);
        }
        let is_send = self.history.operations[witness].kind() == "send";
        let text = format!(
            "Offset {offset} of log {key:?} holds both message {} and message {message}. All nodes must agree on one \
             message for each offset.",
            record.message
        );
        let violation =
            Violation::new(if is_send { "duplicate offset" } else { "inconsistent offset" }, text);
        Err(violation
            .showing(record.witness, at(record.message, offset))
            .showing(witness, at(message, offset)))
    }

    /// The first known message of `key` at one of these offsets.
    pub fn first_in(&self, key: &'h str, offsets: Range<i64>) -> Option<(i64, &Record<'h>)> {
        let range = (key, offsets.start)..(key, offsets.end.max(offsets.start));
        self.records.range(range).next().map(|((_, offset), record)| (*offset, record))
    }

    /// Each poll must move forward from the offset that it was asked for, and pass no known message.
    pub fn check_polls(&self) -> Result<(), Violation> {
        for (index, poll) in self.history.of_kind("poll") {
            for (key, records) in polled(poll) {
                let Some(first) = records.first() else { continue };
                let mut next = poll.request["offsets"][key].as_i64().unwrap_or(first.0);
                let from = next;
                // Disorder comes first, as it would also look like a skip.
                for &(offset, _) in &records {
                    if offset < next {
                        let text = format!(
                            "A poll of log {key:?} returned offset {offset} where {next} or more was due. A poll starts at \
                             the requested offset, and its offsets grow."
                        );
                        let note = format!("offset {offset} is out of order");
                        return Err(Violation::new("non-monotonic poll", text).showing(index, note));
                    }
                    next = offset.saturating_add(1);
                }
                next = from;
                for &(offset, _) in &records {
                    if let Some((missing, record)) = self.first_in(key, next..offset) {
                        return Err(skip(index, key, missing, record, offset));
                    }
                    next = offset.saturating_add(1);
                }
            }
        }
        Ok(())
    }

    /// The offsets of one client's sends to a log must grow.
    pub fn check_sends(&self) -> Result<(), Violation> {
        let mut latest = BTreeMap::new();
        for (index, send) in self.history.of_kind("send") {
            let Some((key, offset)) = acknowledged(send) else { continue };
            if let Some((earlier, higher)) = latest.insert((send.client, key), (index, offset))
                && higher > offset
            {
                let text = format!(
                    "Client {} sent two messages to log {key:?}, one after the other. The first got offset {higher} and the \
                     second {offset}, so consumers read them in the wrong order.",
                    client_id(send.client)
                );
                let violation = Violation::new("non-monotonic send", text).showing(earlier, "");
                return Err(violation.showing(index, format!("expected more than {higher}")));
            }
        }
        Ok(())
    }

    /// A known message that no final poll has returned, with its key and offset.
    pub fn first_unseen(&self) -> Option<(&'h str, i64, &Record<'h>)> {
        let unseen = self.records.iter().filter(|(_, record)| !record.is_in_final_poll);
        unseen.min_by_key(|(_, record)| record.witness).map(|(&(key, offset), record)| (key, offset, record))
    }

    /// Polls may lag, so a message at the end of a log is lost only if a node ends the run by saying that it has no more.
    pub fn judge_final_polls(&self) -> Verdict {
        let Some((key, offset, record)) = self.first_unseen() else { return Verdict::Pass };
        let message = record.message;
        let final_polls = self.history.of_kind("poll").filter(|(_, poll)| poll.is_final);
        let last_polls: BTreeMap<usize, _> =
            final_polls.map(|(index, poll)| (poll.node, (index, poll))).collect_map();
        let is_empty =
            |poll: &Operation| poll.reply().is_some() && polled(poll).all(|(_, log)| log.is_empty());
        match last_polls.values().next() {
            Some(&(index, _)) if last_polls.values().all(|(_, poll)| is_empty(poll)) => {
                let text = format!(
                    "Message {message} was at offset {offset} of log {key:?}. At the end, on a healthy network, no node \
                     returned it, however often it was polled."
                );
                let violation =
                    Violation::new("lost write", text).showing(record.witness, at(message, offset));
                Verdict::Fail(violation.showing(index, format!("{message} is missing")))
            }
            _ => Verdict::Undecided(format!(
                "The final polls did not reach offset {offset} of log {key:?} in time. Every node must answer polls once \
                 the network has healed; returning more messages in each poll helps too."
            )),
        }
    }
}

/// Returns the send of a polled message, which must exist and must not have failed.
fn check_origin(
    history: &History,
    poll: usize,
    key: &str,
    message: &Value,
    send: Option<usize>,
) -> Result<usize, Violation> {
    let Some(send) = send else {
        let text =
            format!("A poll of log {key:?} returned message {message}, which no client sent to that log.");
        return Err(
            Violation::new("phantom message", text).showing(poll, format!("{message} was never sent"))
        );
    };
    if history.operations[send].has_failed() {
        let text = format!(
            "A poll of log {key:?} returned message {message}, although its send failed with an error that promises no \
             effect. A node that is not sure must reply with code 0 or 13."
        );
        let violation = Violation::new("aborted read", text).showing(send, "failed");
        return Err(violation.showing(poll, format!("returns {message}")));
    }
    Ok(send)
}

fn skip(poll: usize, key: &str, missing: i64, record: &Record<'_>, reached: i64) -> Violation {
    let message = record.message;
    let (name, consequence) = if record.is_polled {
        ("skipped message", "Another poll returned it, but this consumer has moved on and will never get it.")
    } else {
        ("lost write", "Its send was acknowledged, but no poll ever returned it.")
    };
    let text = format!(
        "A poll of log {key:?} returned offset {reached} but left out message {message} at offset {missing}. {consequence}"
    );
    let violation = Violation::new(name, text).showing(record.witness, at(message, missing));
    violation.showing(poll, format!("offset {missing} is missing"))
}

fn at(message: &Value, offset: i64) -> String {
    format!("{message} is at offset {offset}")
}
