//! Publishes messages and manages topics' settings.

use crate::log::{byte_count_key, log_key, message_size, parse_count, parse_message_number};
use crate::overview::TopicSummary;
use crate::setting::{TopicRetentionSetting, is_pattern, validate_topic_name};
use crate::setting_cache::TopicSettingCache;
use bytes::Bytes;
use futures_util::future::join_all;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::Serialize;
use service_bus::{Bus, Message, QueueLimits, SubscriberEvent, TopicFilter};
use service_host::{Host, Problem};
use service_redis::{InProcessRedisClient, Reply, build_command, reply_to_problem};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The deduplication window, in ms: messages with the same stamp within it are published once.
const STAMP_MS: &str = "3600000";

/// A topic with `count_max` is also trimmed by the publisher of every message whose number is a multiple of this.
const TRIM_EVERY: u64 = 100;

/// How long to wait for other nodes to see a changed setting.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's access to all topics.
#[derive(Debug)]
pub(crate) struct TopicBroker {
    pub(crate) host: Host,
    pub(crate) bus: Arc<Bus>,
    pub(crate) data: InProcessRedisClient,
    pub(crate) settings: TopicSettingCache,
}

/// The result of publishing a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Published")]
pub(crate) struct PublishResult {
    /// The number of subscribers that receive it immediately.
    pub(crate) heard: usize,
    /// Its number, on a persistent topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) number: Option<u64>,
}

/// A message to publish.
#[derive(Clone, Debug, Default)]
pub(crate) struct PublishRequest {
    pub(crate) topic: String,
    pub(crate) payload: Bytes,
    pub(crate) reply: String,
    /// An idempotency key: messages with the same stamp are published once.
    pub(crate) stamp: Option<String>,
    /// Whether the topic retains it for later subscribers, until it is replaced.
    pub(crate) retain: bool,
}

fn retained_message_key(topic: &str) -> String {
    format!("last:{{{topic}}}")
}

impl TopicBroker {
    pub(crate) fn new(host: &Host) -> Self {
        Self {
            host: host.clone(),
            bus: Bus::of(host),
            data: InProcessRedisClient::new(host),
            settings: TopicSettingCache::new(host),
        }
    }

    /// Makes a topic, or all that match a pattern, persistent; `None` makes it live again.
    pub(crate) async fn update_setting(
        &self,
        name: &str,
        setting: Option<&TopicRetentionSetting>,
    ) -> Result<(), Problem> {
        validate_topic_name(name, true)?;
        setting.map_or(Ok(()), TopicRetentionSetting::validate)?;
        self.settings.store_setting(name, setting).await?;
        self.fence_pending_trims().await?;
        // The next publisher may use any node, so wait until all reachable nodes have the setting.
        let nodes = self.host.nodes().await?;
        let path = format!("/v1/pubsub/settings/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        let known = join_all(nodes.iter().map(|node| async {
            loop {
                let response = self.host.look(&node.http, &path).await;
                let response = response
                    .ok()
                    .and_then(|response| serde_json::from_slice::<TopicRetentionSetting>(&response).ok());
                if response.as_ref() == setting {
                    return;
                }
                sleep(PROPAGATION_TIMEOUT / 100).await;
            }
        }));
        if timeout(PROPAGATION_TIMEOUT, known).await.is_err() {
            tracing::warn!(topic = name, "a node has not yet seen this topic's new setting");
        }
        Ok(())
    }

    /// Publishes a message. On a persistent topic, it is on a quorum's disks when this returns.
    pub(crate) async fn publish(&self, request: PublishRequest) -> Result<PublishResult, Problem> {
        validate_topic_name(&request.topic, false)?;
        let PublishRequest { topic, payload, reply, stamp, retain: stays } = request;
        if stays
            && let refused @ Reply::Error(_) =
                self.data.call([b"set", retained_message_key(&topic).as_bytes(), &payload]).await
        {
            return Err(reply_to_problem(&refused));
        }
        let number = match self.settings.get(&topic).await? {
            None => None,
            Some(setting) => Some(self.append_to_log(&topic, &setting, (&payload, &reply), stamp).await?),
        };
        let message = Message {
            topic: topic.into(),
            payload,
            reply: reply.into(),
            number: number.as_ref().map_or(0, |(number, _)| *number),
        };
        // A duplicate is not delivered again.
        let is_new = number.is_none_or(|(_, is_new)| is_new);
        let heard = if is_new { self.bus.say(message) } else { 0 };
        Ok(PublishResult { heard, number: number.map(|(number, _)| number) })
    }

    /// Appends a message to its topic's log; returns its number and whether it is new.
    async fn append_to_log(
        &self,
        topic: &str,
        setting: &TopicRetentionSetting,
        (payload, reply): (&Bytes, &str),
        stamp: Option<String>,
    ) -> Result<(u64, bool), Problem> {
        let (log, bytes) = (log_key(topic), byte_count_key(topic));
        // The cached time lags after a pause that no local clock shows, which would shorten the message's life.
        let now = match setting.age_ms_max {
            Some(_) => self.host.fresh_time().await?,
            None => self.host.cluster_time().await?,
        };
        let count = match (setting.count_max, setting.bytes_max) {
            // Nodes of the previous release trim such a topic without counting what they remove.
            (Some(_), None) => build_command(&[b"del", bytes.as_bytes()]),
            _ => build_command(&[b"incrby", bytes.as_bytes(), message_size(payload).to_string().as_bytes()]),
        };
        let (wall_ms, cluster_ms) = (now.agreed_unix_ms().to_string(), now.latest_ms().to_string());
        let mut add = build_command(&[b"xadd", log.as_bytes(), b"0-*", b"p", payload]);
        add.extend(build_command(&[b"t", wall_ms.as_bytes(), b"c", cluster_ms.as_bytes()]));
        if !reply.is_empty() {
            add.extend(build_command(&[b"r", reply.as_bytes()]));
        }
        let stamp = stamp.map(|stamp| format!("stamp:{{{topic}}}:{stamp}"));
        let mut commands = vec![add, count];
        if let Some(stamp) = &stamp {
            commands.push(build_command(&[b"set", stamp.as_bytes(), b"", b"PX", STAMP_MS.as_bytes()]));
        }
        match self.data.together(commands, stamp.as_ref().map(|stamp| stamp.as_bytes())).await.as_deref() {
            Some([Reply::Bulk(id), ..]) => {
                let number = parse_message_number(id).unwrap_or_default();
                if let Some(stamp) = stamp {
                    // Store the number for retries. If this write is lost, a retry gets the number 0.
                    let number = number.to_string();
                    self.data
                        .call([b"set", stamp.as_bytes(), number.as_bytes(), b"PX", STAMP_MS.as_bytes()])
                        .await;
                }
                if setting.count_max.is_some()
                    && number.is_multiple_of(TRIM_EVERY)
                    && let Err(problem) = self.trim_topic(topic).await
                {
                    tracing::debug!(topic, %problem, "cannot trim a topic, the periodic task will");
                }
                Ok((number, true))
            }
            Some([refused, ..]) => Err(reply_to_problem(refused)),
            _ => {
                let known = self.data.call([b"get", stamp.unwrap_or_default().as_bytes()]).await;
                Ok((parse_count(&known).unwrap_or_default(), false))
            }
        }
    }

    /// Reads a topic's retained message.
    pub(crate) async fn retained_message(&self, topic: &str) -> Result<Option<Bytes>, Problem> {
        match self.data.call([b"get", retained_message_key(topic).as_bytes()]).await {
            Reply::Bulk(payload) => Ok(Some(payload)),
            Reply::Nothing => Ok(None),
            refused => Err(reply_to_problem(&refused)),
        }
    }

    /// Publishes a request and waits for the first reply.
    pub(crate) async fn request_reply(
        &self,
        topic: &str,
        payload: Bytes,
        reply_timeout: Duration,
    ) -> Result<Bytes, Problem> {
        validate_topic_name(topic, false)?;
        let inbox = format!("_inbox.{:016x}", rand::random::<u64>());
        let ear = self.bus.listen(QueueLimits::default());
        ear.want(TopicFilter::Topic(inbox.clone().into())).await;
        let request =
            PublishRequest { topic: topic.to_owned(), payload, reply: inbox, ..PublishRequest::default() };
        let published = self.publish(request).await?;
        if published.heard == 0 && published.number.is_none() {
            return Err(Problem::not_found(format!("no subscriber for {topic}")));
        }
        let answer = async {
            loop {
                match ear.next().await {
                    Some(SubscriberEvent::Message(_, message)) => return Some(message.payload.clone()),
                    Some(SubscriberEvent::Lost(_)) => {}
                    None => return None,
                }
            }
        };
        match timeout(reply_timeout, answer).await {
            Ok(Some(answer)) => Ok(answer),
            _ => Err(Problem::new(
                axum::http::StatusCode::GATEWAY_TIMEOUT,
                format!("no subscriber has answered on {topic} in {reply_timeout:?}"),
            )),
        }
    }

    /// Lists the topics that have a log, with their message count and, if tracked, their size.
    pub(crate) async fn list_persistent_topics(&self) -> Result<Vec<TopicSummary>, Problem> {
        let mut all = Vec::new();
        for topic in self.topics_with_logs().await? {
            let length = parse_count(&self.data.call([b"xlen", log_key(&topic).as_bytes()]).await);
            let bytes = parse_count(&self.data.call([b"get", byte_count_key(&topic).as_bytes()]).await);
            all.push(TopicSummary { topic, messages: length.unwrap_or_default(), bytes });
        }
        all.sort_by(|a, b| a.topic.cmp(&b.topic));
        Ok(all)
    }

    /// The topics that have a log, in no order.
    pub(crate) async fn topics_with_logs(&self) -> Result<Vec<String>, Problem> {
        let topic_of = |key: &Bytes| {
            Some(std::str::from_utf8(key).ok()?.strip_prefix("log:{")?.strip_suffix('}')?.to_owned())
        };
        Ok(self.data.keys(b"log:*").await?.iter().filter_map(topic_of).collect())
    }

    /// Whether subscribers of this name follow a log.
    pub(crate) async fn has_log(&self, name: &str) -> Result<bool, Problem> {
        Ok(!is_pattern(name) && self.settings.get(name).await?.is_some())
    }

    /// Returns once a topic is live.
    pub(crate) async fn wait_until_live(&self, topic: &str) -> Result<(), Problem> {
        let mut changes = self.settings.watch_changes();
        while self.has_log(topic).await? && changes.changed().await.is_ok() {}
        Ok(())
    }
}
