//! Searches a finished run's `messages.jsonl` for what clients cannot see: the dropped message behind a lost value, and a node
//! that forwards a message forever. Nodes invent their own messages, so these findings are hints and never decide a verdict.

use crate::history::node_id;
use crate::protocol::quote;
use crate::verdict::LostValue;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const LISTED_DROPS_MAX: usize = 4;

/// Retries after lost acknowledgements deliver far fewer copies of a message.
const COPIES_MAX: usize = 20;

/// What the network did with a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageFate {
    Delivered,
    Lost,
    CutOff,
}

impl MessageFate {
    fn name(self) -> &'static str {
        match self {
            Self::Delivered => "delivered",
            Self::Lost => "lost",
            Self::CutOff => "cut off",
        }
    }
}

/// A line of `messages.jsonl`. `nodes` are sender and receiver if both are nodes: a forwarded request's `src` is its client.
pub(crate) fn log_line(
    time: Duration,
    fate: MessageFate,
    nodes: Option<(usize, usize)>,
    message: &str,
) -> String {
    let (ms, fate, message) = (time.as_secs_f64() * 1000.0, fate.name(), message.trim_end());
    let link = nodes.map(|(from, to)| format!("\"link\":[{from},{to}],")).unwrap_or_default();
    format!("{{\"time_ms\":{ms:.3},\"fate\":\"{fate}\",{link}\"message\":{message}}}\n")
}

/// Says what became of the messages that carried a lost value towards the nodes that lack it.
pub(crate) fn explain_loss(log: &str, lost: &LostValue) -> String {
    let value = lost.value;
    let (delivered, dropped): (Vec<_>, Vec<_>) = peer_messages(log)
        .filter(|it| lost.lacking_nodes.contains(&it.link.1) && it.carries(|number| number == value))
        .partition(PeerMessage::is_delivered);
    let mut lines = Vec::new();
    if !dropped.is_empty() {
        lines.push(format!("The network dropped these messages with {value} to nodes that lack it:"));
        lines.extend(dropped.iter().take(LISTED_DROPS_MAX).map(PeerMessage::describe));
    }
    if dropped.len() > LISTED_DROPS_MAX {
        lines.push(format!("  and {} more", dropped.len() - LISTED_DROPS_MAX));
    }
    if let Some(message) = delivered.first() {
        lines.push(format!("This message with {value} arrived. Does its receiver store the value?"));
        lines.push(message.describe());
    }
    if lines.is_empty() {
        lines.push(format!("The log shows no attempt to send {value} to a node that lacks it."));
    }
    lines.join("\n")
}

/// A warning if one message crossed one link again and again.
///
/// A copy counts only if another message came in between. Anti-entropy, which repeats a node's latest state and never returns
/// to an earlier one, therefore gets no warning.
pub(crate) fn find_endless_forwarding(log: &str) -> Option<String> {
    let mut latest = BTreeMap::new();
    let mut copies = BTreeMap::<_, usize>::new();
    for message in peer_messages(log).filter(|it| it.is_delivered() && it.carries(|_| true)) {
        let (body, kind) = (message.body().to_string(), message.body()["type"].to_string());
        if latest.insert((message.link, kind), body.clone()).as_ref() != Some(&body) {
            *copies.entry((message.link, body)).or_default() += 1;
        }
    }
    let (((from, to), body), count) = copies.into_iter().max_by_key(|(_, count)| *count)?;
    let (from, to, body) = (node_id(from), node_id(to), quote(&body));
    (count > COPIES_MAX).then(|| {
        format!(
            "{from} does not stop forwarding: {to} received this from it at least {count} times:\n  {body}\n\
             Forward a value only when it is new, and stop resending once the receiver confirms it."
        )
    })
}

/// A logged message from one node to another.
#[derive(serde::Deserialize)]
struct PeerMessage {
    time_ms: f64,
    fate: String,
    link: (usize, usize),
    message: Value,
}

/// Their bodies lack the ids, which differ between copies and could be mistaken for values.
fn peer_messages(log: &str) -> impl Iterator<Item = PeerMessage> {
    log.lines().filter_map(|line| {
        let mut logged: PeerMessage = serde_json::from_str(line).ok()?;
        let body = logged.message.get_mut("body")?.as_object_mut()?;
        body.retain(|name, _| name != "msg_id" && name != "in_reply_to");
        Some(logged)
    })
}

impl PeerMessage {
    fn body(&self) -> &Value {
        &self.message["body"]
    }

    fn is_delivered(&self) -> bool {
        self.fate == MessageFate::Delivered.name()
    }

    fn carries(&self, is_wanted: impl Fn(u64) -> bool) -> bool {
        has_number(self.body(), &is_wanted)
    }

    fn describe(&self) -> String {
        let (from, to, body) = (node_id(self.link.0), node_id(self.link.1), quote(&self.body().to_string()));
        format!("  {:.3} s  {from} → {to}  {}  {body}", self.time_ms / 1000.0, self.fate)
    }
}

/// Looks at the keys of objects too, since Go programs keep sets as maps.
fn has_number(json: &Value, is_wanted: &dyn Fn(u64) -> bool) -> bool {
    match json {
        Value::Array(items) => items.iter().any(|item| has_number(item, is_wanted)),
        Value::Object(fields) => fields
            .iter()
            .any(|(name, value)| name.parse().is_ok_and(is_wanted) || has_number(value, is_wanted)),
        other => other.as_u64().is_some_and(is_wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::MessageFate::{CutOff, Delivered, Lost};
    use super::*;

    fn line(fate: MessageFate, to: usize, value: u64) -> String {
        let message = format!(r#"{{"body":{{"msg_id":7,"values":[{value}]}}}}"#);
        log_line(Duration::from_secs(1), fate, Some((0, to)), &message)
    }

    /// Only a message with the value, to a node that lacks it, explains a loss.
    #[test]
    fn losses_are_traced() {
        let unrelated = line(Lost, 1, 7) + &line(Lost, 2, 8);
        let explain = |more: &str| {
            explain_loss(&format!("{unrelated}{more}"), &LostValue { value: 7, lacking_nodes: vec![2] })
        };
        assert!(explain("").contains("no attempt"));
        assert!(explain(&line(CutOff, 2, 7)).ends_with(":\n  1.000 s  n0 → n2  cut off  {\"values\":[7]}"));
        assert!(explain(&line(Lost, 2, 7).repeat(6)).ends_with("and 2 more"));
        assert!(explain(&line(Delivered, 2, 7)).contains("arrived"));
    }

    /// Messages that keep returning get a warning; anti-entropy and retries into a partition do not.
    #[test]
    fn only_endless_forwarding_gets_a_warning() {
        let in_turns = |fate| (line(fate, 1, 7) + &line(fate, 1, 8)).repeat(30);
        assert!(find_endless_forwarding(&in_turns(Delivered)).unwrap().contains("30 times"));
        assert_eq!(find_endless_forwarding(&in_turns(CutOff)), None);
        assert_eq!(find_endless_forwarding(&line(Delivered, 1, 7).repeat(60)), None);
    }
}
