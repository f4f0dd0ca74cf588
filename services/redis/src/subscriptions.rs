//! `SUBSCRIBE` and related commands: a connection's channel subscriptions.

use crate::context::ConnectionContext;
use bytes::Bytes;
use futures_util::future::join_all;
use service_bus::{
    Bus, Message, OverflowPolicy, QueueLimits, QueuedMessage, Subscriber, TopicFilter, is_internal_topic,
    matches,
};
use service_keyspace::{
    CommandResult, Reply, SHARDED, check_pattern, encode_pushes, invalid_subcommand_error, is_keyword,
    reject_command, sharded_topic,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most bytes queued for a subscriber before it is disconnected as too slow; the same limit as in Redis.
const WAITING_BYTES_MAX: usize = 32 << 20;

/// One write takes messages up to this many bytes, as the queue counts them.
const BATCH_BYTES: usize = 128 << 10;

/// A connection's subscribed channels and patterns.
#[derive(Debug)]
pub(crate) struct ChannelSubscriptions {
    bus: Arc<Bus>,
    subscriber: Subscriber,
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    /// The channels of `SSUBSCRIBE`, which have their own namespace.
    sharded: BTreeSet<Bytes>,
}

/// Whether a command, in lower case, changes a connection's subscriptions.
pub(crate) fn is_subscription_command(command: &str) -> bool {
    matches!(
        command,
        "subscribe" | "unsubscribe" | "psubscribe" | "punsubscribe" | "ssubscribe" | "sunsubscribe"
    )
}

impl ChannelSubscriptions {
    pub(crate) fn new(bus: &Arc<Bus>) -> Self {
        let bounds = QueueLimits {
            messages: usize::MAX,
            bytes: WAITING_BYTES_MAX,
            policy: OverflowPolicy::Disconnect,
        };
        Self {
            bus: bus.clone(),
            subscriber: bus.listen(bounds),
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
            sharded: BTreeSet::new(),
        }
    }

    /// The numbers of subscribed channels and patterns.
    pub(crate) fn channel_and_pattern_counts(&self) -> (usize, usize) {
        (self.channels.len() + self.sharded.len(), self.patterns.len())
    }

    /// The set that a command changes: patterns, sharded channels, or channels.
    fn name_set_for(&mut self, name: &str) -> &mut BTreeSet<Bytes> {
        match name.as_bytes().first() {
            Some(b'p') => &mut self.patterns,
            Some(b's') if name.starts_with("ss") || name.starts_with("sun") => &mut self.sharded,
            _ => &mut self.channels,
        }
    }

    /// Subscribes or unsubscribes, with a reply for each name. Waits for the other nodes, so that their counts are correct.
    pub(crate) async fn update_subscriptions(&mut self, name: &str, names: &[Bytes]) -> Vec<Reply> {
        let begins = !name.contains("unsub");
        let names =
            if names.is_empty() { self.name_set_for(name).iter().cloned().collect() } else { names.to_vec() };
        let (mut confirmations, mut added) = (Vec::new(), Vec::new());
        for text in &names {
            let interest = match name.as_bytes()[0] {
                b'p' => TopicFilter::Glob(text.clone()),
                b's' if name != "subscribe" => TopicFilter::Topic(sharded_topic(text)),
                _ => TopicFilter::Topic(text.clone()),
            };
            if begins {
                self.name_set_for(name).insert(text.clone());
                added.push(interest);
            } else {
                self.name_set_for(name).remove(text);
                self.subscriber.leave(&interest);
            }
            confirmations.push(self.confirmation_reply(name, Reply::Bulk(text.clone())));
        }
        if names.is_empty() {
            confirmations.push(self.confirmation_reply(name, Reply::Nothing));
        }
        if begins {
            join_all(added.into_iter().map(|interest| self.subscriber.want(interest))).await;
            return confirmations;
        }
        self.bus.wait_for_propagation().await;
        // After the confirmation, a RESP2 client would mistake a message for the reply to its next command.
        let mut replies = self.take_messages();
        replies.extend(confirmations);
        replies
    }

    /// Drains the queued messages. After a loss there are none, and the queue keeps reporting the loss.
    fn take_messages(&self) -> Vec<Reply> {
        let batch = self.subscriber.try_next_batch(usize::MAX);
        let to_reply = |queued: QueuedMessage| {
            let payload = Reply::Bulk(queued.message.payload.clone());
            with_push_prefix(&queued, |prefix| {
                Reply::Push(prefix.iter().map(Reply::bulk_from_text).chain([payload]).collect())
            })
        };
        batch.into_iter().flatten().map(to_reply).collect()
    }

    fn confirmation_reply(&mut self, name: &str, channel: Reply) -> Reply {
        let count = match name.starts_with("ss") || name.starts_with("sun") {
            true => self.sharded.len(),
            false => self.channels.len() + self.patterns.len(),
        };
        Reply::Push(vec![Reply::bulk_from_text(name), channel, Reply::integer_from_count(count)])
    }

    /// Writes the next message and those queued behind it. Returns false if messages were lost: the connection then closes,
    /// so that the client notices.
    pub(crate) async fn write_next_messages(&self, is_modern: bool, out: &mut Vec<u8>) -> bool {
        self.subscriber.wait_readable().await;
        let Some(batch) = self.subscriber.try_next_batch(BATCH_BYTES) else { return false };
        let is_alike = |one: &QueuedMessage, next: &QueuedMessage| {
            one.message.topic == next.message.topic && one.pattern == next.pattern
        };
        for run in batch.chunk_by(is_alike) {
            let payloads = run.iter().map(|queued| &*queued.message.payload);
            with_push_prefix(&run[0], |prefix| encode_pushes(prefix, payloads, is_modern, out));
        }
        true
    }
}

/// Calls `consume` with the strings that precede a message's payload in its push.
fn with_push_prefix<T>(queued: &QueuedMessage, consume: impl FnOnce(&[&[u8]]) -> T) -> T {
    let topic = &queued.message.topic;
    match (topic.strip_prefix(SHARDED), &queued.pattern) {
        (Some(channel), _) => consume(&[b"smessage", channel]),
        (None, None) => consume(&[b"message", topic]),
        (None, Some(pattern)) => consume(&[b"pmessage", pattern.text(), topic]),
    }
}

/// `PUBLISH` and `SPUBLISH`: replies with the number of receivers.
pub(crate) fn publish(
    caller: &ConnectionContext,
    is_sharded: bool,
    channel: &Bytes,
    payload: &Bytes,
) -> Reply {
    let topic = if is_sharded { sharded_topic(channel) } else { channel.clone() };
    let message = Message { topic, payload: payload.clone(), ..Message::default() };
    Reply::integer_from_count(caller.node.bus.say(message))
}

/// `PUBSUB`: the subscriptions at all nodes.
pub(crate) fn pubsub_command(bus: &Bus, arguments: &[Bytes]) -> CommandResult {
    let subscriptions = bus.subscriber_counts();
    let is_about =
        |what: &[u8], word: &str| is_keyword(what, word) || is_keyword(what, &format!("SHARD{word}"));
    let is_sharded = arguments.first().is_some_and(|what| what.len() > 5 && is_keyword(&what[..5], "SHARD"));
    let channels = subscriptions.iter().filter_map(|(interest, count)| match interest {
        TopicFilter::Topic(topic) if is_sharded => Some((topic.strip_prefix(SHARDED)?, *count)),
        TopicFilter::Topic(topic) if !is_internal_topic(topic) => Some((&topic[..], *count)),
        _ => None,
    });
    let channels: BTreeMap<&[u8], usize> = channels.collect();
    match arguments {
        [what, pattern @ ..] if is_about(what, "CHANNELS") && pattern.len() < 2 => {
            pattern.iter().try_for_each(|pattern| check_pattern(pattern))?;
            let is_wanted = |channel: &&[u8]| pattern.first().is_none_or(|pattern| matches(pattern, channel));
            Ok(Reply::Array(channels.into_keys().filter(is_wanted).map(Reply::bulk_from_text).collect()))
        }
        [what, names @ ..] if is_about(what, "NUMSUB") => {
            let count =
                |name: &[u8]| Reply::integer_from_count(channels.get(name).copied().unwrap_or_default());
            Ok(Reply::Array(names.iter().flat_map(|name| [Reply::Bulk(name.clone()), count(name)]).collect()))
        }
        [what] if is_keyword(what, "NUMPAT") => Ok(Reply::integer_from_count(
            subscriptions.keys().filter(|interest| matches!(interest, TopicFilter::Glob(_))).count(),
        )),
        [what, ..] => invalid_subcommand_error("PUBSUB", what),
        [] => reject_command("ERR wrong number of arguments for 'pubsub' command"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_keyspace::channel_access_error;

    /// Messages still queued when a client unsubscribes arrive before the confirmation, never after it.
    #[tokio::test]
    async fn no_message_follows_the_confirmation() {
        let (bus, channel) = (Arc::new(Bus::default()), Bytes::from_static(b"news"));
        let mut listening = ChannelSubscriptions::new(&bus);
        listening.update_subscriptions("subscribe", std::slice::from_ref(&channel)).await;
        bus.say(Message { topic: channel, payload: "late".into(), ..Message::default() });
        let push =
            |kind, last| Reply::Push(vec![Reply::bulk_from_text(kind), Reply::bulk_from_text("news"), last]);
        assert_eq!(
            listening.update_subscriptions("unsubscribe", &[]).await,
            [push("message", Reply::bulk_from_text("late")), push("unsubscribe", Reply::Integer(0))]
        );
        assert!(listening.subscriber.try_next().is_none());
    }

    /// Queued messages of all three kinds leave in one write, in order, as arrays in RESP2 and as pushes in RESP3.
    #[tokio::test]
    async fn queued_messages_share_a_write() {
        let (bus, channel) = (Arc::new(Bus::default()), Bytes::from_static(b"a"));
        let mut listening = ChannelSubscriptions::new(&bus);
        for command in ["subscribe", "psubscribe", "ssubscribe"] {
            listening.update_subscriptions(command, std::slice::from_ref(&channel)).await;
        }
        let expected = "*3 $7 message $1 a $2 hi *4 $8 pmessage $1 a $1 a $2 hi *3 $8 smessage $1 a $2 hi \
                        *3 $8 smessage $1 a $3 bye ";
        for (is_modern, kind) in [(false, "*"), (true, ">")] {
            let sharded = sharded_topic(&channel);
            for (topic, payload) in [(&channel, "hi"), (&sharded, "hi"), (&sharded, "bye")] {
                bus.say(Message { topic: topic.clone(), payload: payload.into(), ..Message::default() });
            }
            let mut out = Vec::new();
            assert!(listening.write_next_messages(is_modern, &mut out).await);
            assert_eq!(String::from_utf8(out).unwrap(), expected.replace(' ', "\r\n").replace('*', kind));
        }
    }

    /// A token for the Redis port gives no access to the chat's private topics.
    #[test]
    fn other_services_channels_are_refused() {
        let names = |name: &'static str| [Bytes::from_static(b"news"), Bytes::from_static(name.as_bytes())];
        for command in ["subscribe", "psubscribe", "publish"] {
            assert!(channel_access_error(command, &names("_chat.person.0a")).is_some(), "{command}");
            assert!(channel_access_error(command, &names("_chatter")).is_none(), "{command}");
        }
        // Sharded channels have their own namespace, so any name is allowed.
        assert!(channel_access_error("ssubscribe", &names("_chat.a")).is_none());
    }
}
