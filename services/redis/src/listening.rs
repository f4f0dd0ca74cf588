//! `SUBSCRIBE` and its like: the channels that a connection hears.

use crate::caller::Caller;
use crate::reply::Reply;
use crate::request::is;
use crate::scan::check_pattern;
use crate::stop::{Done, Stop, refused};
use bytes::Bytes;
use service_bus::{Bounds, Bus, Ear, Heard, Interest, Message, Policy, is_closed, is_own, matches};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// As much may wait for a connection, in bytes, before it is closed for reading too slowly: Redis' own bound.
const WAITING_BYTES_MAX: usize = 32 << 20;

/// The longest channel name, in bytes: each is matched against all patterns.
const CHANNEL_BYTES_MAX: usize = 4_096;

/// Messages are sent once they are so many bytes together.
const TOGETHER_BYTES: usize = 64 << 10;

/// See the module.
#[derive(Debug)]
pub(crate) struct Listening {
    ear: Ear,
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    /// Those of `SSUBSCRIBE`, which are others than those of the same names.
    sharded: BTreeSet<Bytes>,
}

/// The topic that stands for a channel of `SSUBSCRIBE`.
fn sharded(channel: &[u8]) -> Bytes {
    [SHARDED, channel].concat().into()
}

/// Their topics begin so: no topic of people's does.
const SHARDED: &[u8] = b"\0sharded\0";

/// Answers who asks for a channel that is another service's own, as Redis does where a user may not have one.
const REFUSED: &str = "NOPERM this user has no permissions to access one of the channels used as arguments";

/// Why a caller may not hear these channels, or say something there.
pub(crate) fn refusal(name: &str, channels: &[Bytes]) -> Option<Reply> {
    let longest = channels.iter().max_by_key(|channel| channel.len())?;
    if let ("psubscribe", Err(Stop::Refused(why))) = (name, check_pattern(longest)) {
        return Some(Reply::Error(why));
    }
    if longest.len() > CHANNEL_BYTES_MAX {
        let why = format!("ERR a channel name is {} bytes long, limit is {CHANNEL_BYTES_MAX}", longest.len());
        return Some(Reply::Error(why.into()));
    }
    let is_refused = matches!(name, "subscribe" | "psubscribe" | "publish")
        && channels.iter().any(|channel| is_closed(channel));
    is_refused.then(|| Reply::Error(REFUSED.into()))
}

impl Listening {
    pub(crate) fn new(bus: &Arc<Bus>) -> Self {
        let bounds = Bounds { messages: usize::MAX, bytes: WAITING_BYTES_MAX, policy: Policy::Disconnect };
        Self {
            ear: bus.listen(bounds),
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            sharded: BTreeSet::new(),
        }
    }

    /// How many channels and patterns it hears.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.channels.len() + self.sharded.len(), self.patterns.len())
    }

    /// The names of a kind: patterns, sharded channels, or channels.
    fn names(&mut self, name: &str) -> &mut BTreeSet<Bytes> {
        match name.as_bytes().first() {
            Some(b'p') => &mut self.patterns,
            Some(b's') if name.starts_with("ss") || name.starts_with("sun") => &mut self.sharded,
            _ => &mut self.channels,
        }
    }

    /// Hears more, or less; an answer to each name.
    pub(crate) async fn change(&mut self, name: &str, names: &[Bytes]) -> Vec<Reply> {
        let begins = !name.contains("unsub");
        let names =
            if names.is_empty() { self.names(name).iter().cloned().collect() } else { names.to_vec() };
        let mut told = Vec::new();
        for text in &names {
            let interest = match name.as_bytes()[0] {
                b'p' => Interest::Glob(text.clone()),
                b's' if name != "subscribe" => Interest::Topic(sharded(text)),
                _ => Interest::Topic(text.clone()),
            };
            if begins {
                self.names(name).insert(text.clone());
                self.ear.want(interest).await;
            } else {
                self.names(name).remove(text);
                self.ear.leave(&interest);
            }
            told.push(self.told(name, Reply::Bulk(text.clone())));
        }
        if names.is_empty() {
            told.push(self.told(name, Reply::Nothing));
        }
        told
    }

    fn told(&mut self, name: &str, channel: Reply) -> Reply {
        let count = match name.starts_with("ss") || name.starts_with("sun") {
            true => self.sharded.len(),
            false => self.channels.len() + self.patterns.len(),
        };
        Reply::Push(vec![Reply::text(name), channel, Reply::count(count)])
    }

    /// Writes the next message as the caller hears it, with those that wait behind it: they go out together. False where it has missed
    /// something: then the connection ends, so that it knows.
    pub(crate) async fn next(&self, is_modern: bool, out: &mut Vec<u8>) -> bool {
        let mut heard = self.ear.next().await;
        while let Some(Heard::Message(interest, message)) = heard {
            as_heard(&interest, &message).write(is_modern, out);
            if out.len() >= TOGETHER_BYTES {
                return true;
            }
            match self.ear.try_next() {
                None => return true,
                more => heard = more,
            }
        }
        false
    }
}

fn as_heard(interest: &Interest, Message { topic, payload, .. }: &Message) -> Reply {
    let payload = Reply::Bulk(payload.clone());
    if let Some(channel) = topic.strip_prefix(SHARDED) {
        return Reply::Push(vec![Reply::text("smessage"), Reply::text(channel), payload]);
    }
    let topic = Reply::Bulk(topic.clone());
    Reply::Push(match interest {
        Interest::Topic(_) => vec![Reply::text("message"), topic, payload],
        other => vec![Reply::text("pmessage"), Reply::Bulk(other.text().clone()), topic, payload],
    })
}

/// `PUBLISH`, and `SPUBLISH`: how many hear it.
pub(crate) fn publish(caller: &Caller, is_sharded: bool, channel: &Bytes, payload: &Bytes) -> Reply {
    let topic = if is_sharded { sharded(channel) } else { channel.clone() };
    let message = Message { topic, payload: payload.clone(), ..Message::default() };
    Reply::count(caller.node.bus.say(message))
}

/// `PUBSUB`: what is heard at this node.
pub(crate) fn about(caller: &Caller, arguments: &[Bytes]) -> Done {
    let (all, patterns) = caller.node.bus.topics();
    let is_about = |what: &[u8], word: &str| is(what, word) || is(what, &format!("SHARD{word}"));
    let is_sharded = arguments.first().is_some_and(|what| what.len() > 5 && is(&what[..5], "SHARD"));
    let own = all.into_iter().filter_map(|(topic, count)| match topic.strip_prefix(SHARDED) {
        Some(channel) => is_sharded.then(|| (Bytes::copy_from_slice(channel), count)),
        None => (!is_sharded && !is_own(&topic)).then_some((topic, count)),
    });
    let topics: BTreeMap<Bytes, usize> = own.collect();
    match arguments {
        [what, pattern @ ..] if is_about(what, "CHANNELS") && pattern.len() < 2 => {
            pattern.iter().try_for_each(|pattern| check_pattern(pattern))?;
            let is_wanted = |topic: &Bytes| pattern.first().is_none_or(|pattern| matches(pattern, topic));
            Ok(Reply::bulks(topics.into_keys().filter(is_wanted)))
        }
        [what, names @ ..] if is_about(what, "NUMSUB") => {
            let count = |name: &Bytes| Reply::count(topics.get(name).copied().unwrap_or_default());
            Ok(Reply::Map(names.iter().map(|name| (Reply::Bulk(name.clone()), count(name))).collect()))
        }
        [what] if is(what, "NUMPAT") => Ok(Reply::count(patterns)),
        [what, ..] => {
            let what = String::from_utf8_lossy(what);
            refused(format!(
                "ERR unknown subcommand or wrong number of arguments for '{what}'. Try PUBSUB HELP."
            ))
        }
        [] => refused("ERR wrong number of arguments for 'pubsub' command"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A token for Redis' port is none for what the chat tells people alone.
    #[test]
    fn other_services_channels_are_refused() {
        let names = |name: &'static str| [Bytes::from_static(b"news"), Bytes::from_static(name.as_bytes())];
        for command in ["subscribe", "psubscribe", "publish"] {
            assert!(refusal(command, &names("_chat.person.0a")).is_some(), "{command}");
            assert!(refusal(command, &names("_chatter")).is_none(), "{command}");
        }
        // Its channels are others, whatever they are called.
        assert!(refusal("ssubscribe", &names("_chat.a")).is_none());
    }
}
