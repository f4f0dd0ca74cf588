//! A source that reads a durable topic, whose messages have consecutive numbers.

use super::record::{READ_BYTES_MAX, READ_RECORDS_MAX, SourceItem, SourceReadResult, SourceRecord};
use crate::position::{PositionUpdate, TopicPosition};
use client::{Client, Message, Subscription};
use serde::Deserialize;
use serde_json::{Map, Value};
use service_work_engine::AttemptError;
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait for more messages after the first; those of one page arrive together.
const BATCH_LINGER: Duration = Duration::from_millis(2);

/// The timeout for the first message of a non-empty topic.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// A source that reads a durable topic.
#[derive(Debug)]
pub(crate) struct TopicSourceReader {
    name: String,
    subscription: Subscription,
    next: u64,
    until: Option<u64>,
}

/// The response of `GET /v1/pubsub`.
#[derive(Deserialize)]
struct TopicListResponse {
    kept: Vec<TopicMessageCount>,
    settings: Map<String, Value>,
}

#[derive(Deserialize)]
struct TopicMessageCount {
    topic: String,
    messages: u64,
    /// Present if Kafka or `/v1/topics` created the topic. No pattern's setting applies to it then.
    partitions: Option<u32>,
}

async fn list_topics(client: &Client) -> Result<TopicListResponse, AttemptError> {
    let answer = client.get_from_any_node("/v1/pubsub").await;
    let answer = answer.map_err(|error| AttemptError::Again(format!("cannot list topics: {error}")))?;
    serde_json::from_slice(&answer).map_err(|error| AttemptError::Again(error.to_string()))
}

/// Whether a pub/sub setting makes a topic durable; false also if pub/sub is off, or closed to this token.
pub(crate) async fn is_durable_topic(client: &Client, name: &str) -> Result<bool, client::Error> {
    let answer = match client.get_from_any_node("/v1/pubsub").await {
        Err(client::Error::Rejected { code: client::Code::NotFound | client::Code::Forbidden, .. }) => {
            return Ok(false);
        }
        answer => answer?,
    };
    let topics: TopicListResponse = serde_json::from_slice(&answer)
        .map_err(|error| client::Error::Unavailable { attempts: 1, last: error.to_string() })?;
    if topics.kept.iter().any(|kept| kept.topic == name && kept.partitions.is_some()) {
        return Ok(topics.settings.contains_key(name));
    }
    Ok(topics.settings.keys().any(|pattern| topic_pattern_matches(pattern, name)))
}

/// Whether a pattern such as `orders.*` or `orders.>` matches a topic.
fn topic_pattern_matches(pattern: &str, name: &str) -> bool {
    let mut names = name.split('.');
    for word in pattern.split('.') {
        match (word, names.next()) {
            (">", Some(_)) => return true,
            ("*", Some(_)) => {}
            (word, Some(name)) if word == name => {}
            _ => return false,
        }
    }
    names.next().is_none()
}

async fn count_messages(client: &Client, name: &str) -> Result<u64, AttemptError> {
    let kept = list_topics(client).await?.kept;
    Ok(kept.into_iter().find(|kept| kept.topic == name).map_or(0, |kept| kept.messages))
}

/// The number of the topic's last message; 0 if it is empty.
pub(super) async fn latest_offset(client: &Client, name: &str) -> Result<u64, AttemptError> {
    if count_messages(client, name).await? == 0 {
        return Ok(0);
    }
    let mut subscription = client.subscribe(name).from(1);
    let Ok(first) = timeout(FIRST_MESSAGE_TIMEOUT, subscription.next()).await else {
        // Either the messages have expired meanwhile, or this worker or its node was paused.
        return match count_messages(client, name).await? {
            0 => Ok(0),
            _ => Err(AttemptError::Again(format!(
                "no message arrived in {FIRST_MESSAGE_TIMEOUT:?} from a topic that has some: {name}"
            ))),
        };
    };
    let first = message_offset(name, &first?)?;
    // The first message may expire before the count is read, but the result never exceeds the last existing message.
    Ok(first + count_messages(client, name).await?.max(1) - 1)
}

fn message_offset(name: &str, message: &Message) -> Result<u64, AttemptError> {
    message.number.filter(|number| *number > 0).ok_or_else(|| {
        AttemptError::Never(format!("topic is not kept, so that its messages cannot be read again: {name}"))
    })
}

impl TopicSourceReader {
    pub(super) fn new(client: &Client, name: &str, at: &TopicPosition) -> Self {
        let (TopicPosition { next, until }, name) = (at.clone(), name.to_owned());
        Self { subscription: client.subscribe(&name).from(next), name, next, until }
    }

    pub(super) async fn next(&mut self, max_wait: Duration) -> Result<SourceReadResult, AttemptError> {
        let mut portion = SourceReadResult::default();
        let (mut bytes, mut max_wait) = (0, max_wait);
        while portion.items.len() < 2 * READ_RECORDS_MAX && bytes < READ_BYTES_MAX {
            if self.until.is_some_and(|until| self.next > until) {
                portion.is_last = true;
                break;
            }
            let Ok(message) = timeout(max_wait, self.subscription.next()).await else { break };
            let message = message?;
            let number = message_offset(&self.name, &message)?;
            max_wait = BATCH_LINGER;
            self.next = number + 1;
            if self.until.is_some_and(|until| number > until) {
                continue;
            }
            bytes += message.payload.len();
            let order = i64::try_from(number).unwrap_or(i64::MAX);
            let record = SourceRecord { bytes: message.payload, key: None, split: 0, order };
            portion.push_record_and_position(record, PositionUpdate::Number(number));
        }
        if portion.items.is_empty() {
            portion.items.push(SourceItem::HasMore(0, false));
        }
        Ok(portion)
    }

    pub(super) async fn lag(&mut self, client: &Client) -> Option<u64> {
        let last = latest_offset(client, &self.name).await.ok()?;
        Some((last + 1).saturating_sub(self.next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Patterns match the same topics as they do for subscribers.
    #[test]
    fn patterns_mean_topics() {
        for (pattern, name, is_meant) in [
            ("orders", "orders", true),
            ("orders", "orders.eu", false),
            ("orders.*", "orders.eu", true),
            ("orders.*", "orders", false),
            ("orders.*", "orders.eu.new", false),
            ("orders.>", "orders.eu.new", true),
            ("orders.>", "orders", false),
            (">", "a.b", true),
        ] {
            assert_eq!(topic_pattern_matches(pattern, name), is_meant, "{pattern} {name}");
        }
    }
}
