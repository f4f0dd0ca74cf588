//! Persistent topics in Redis streams: where a cluster below format level 3 keeps them, and where they stay until they have been
//! [migrated](migration) to the log.
//!
//! Only `store.rs` uses this module. Each operation returns `None` if the topic has no stream, and the store then turns to the log. So
//! the module can go, with those calls, once no supported release writes streams.

mod fence;
mod group;
mod layout;
mod location;
mod migration;
mod progress;
mod restored;
mod retention;

use crate::log_store::LogStore;
use crate::message::{
    MessagePage, PAGE_MESSAGES_MAX, STAMP_WINDOW, StoredMessage, TopicLogBounds, TopicLogEntry,
};
use crate::overview::TopicSummary;
use crate::setting::TopicRetentionSetting;
use crate::setting_cache::TopicSettingCache;
use bytes::Bytes;
use client::Client;
use layout::{
    byte_count_key, execute_array, log_key, parse_count, parse_entries, parse_log_key, positions_key,
    read_extent, reject_errors, stamp_key, xrange_after_command,
};
use location::{TopicLocation, TopicLocationCache};
pub(crate) use restored::{RestoredStreams, is_leftover_stream, is_migration_key};
use service_host::{Host, Problem};
use service_keyspace::{InProcessRedisClient, KeyWatcher, Reply, build_command, reply_to_problem};
use std::sync::Arc;

/// A topic with `count_max` is also trimmed by the publisher of every message whose number is a multiple of this.
const TRIM_EVERY: u64 = 100;

/// `KEYS`: the subscribers' positions. `ARGV`: a subscriber and a number. Raises the position to that number.
const ADVANCE_SCRIPT: &str = "
local position = tonumber(redis.call('hget', KEYS[1], ARGV[1]) or -1)
if position < tonumber(ARGV[2]) then redis.call('hset', KEYS[1], ARGV[1], ARGV[2]) end";

/// The result of an operation on a topic's stream; `None` if the topic has none, and nothing was done.
type LegacyStreamResult<T> = Result<Option<T>, Problem>;

/// A node's access to the streams. [`TopicStore`](crate::store::TopicStore) documents the operations.
#[derive(Debug)]
pub(crate) struct LegacyStreams {
    host: Host,
    client: Client,
    data: InProcessRedisClient,
    settings: Arc<TopicSettingCache>,
    logs: Arc<LogStore>,
    known: TopicLocationCache,
    /// Held while a request completes a migration, so that the waiting ones do not all repeat the work.
    migration_turn: tokio::sync::Mutex<()>,
}

impl LegacyStreams {
    pub(crate) fn new(
        host: &Host,
        data: InProcessRedisClient,
        settings: Arc<TopicSettingCache>,
        logs: Arc<LogStore>,
    ) -> Self {
        let (known, migration_turn) = Default::default();
        Self { host: host.clone(), client: host.space(), data, settings, logs, known, migration_turn }
    }

    /// Whether the topic is in the log, or will be created there.
    pub(crate) async fn belongs_in_log(&self, topic: &str) -> Result<bool, Problem> {
        Ok(matches!(self.locate(topic).await?, TopicLocation::Log { .. }))
    }

    /// Also answers for a migrated topic, if its stream had a message with this stamp.
    pub(crate) async fn append(
        &self,
        topic: &str,
        setting: &TopicRetentionSetting,
        entry: &TopicLogEntry,
        stamp: Option<&str>,
    ) -> LegacyStreamResult<StoredMessage> {
        let stamp = stamp.map(|stamp| stamp_key(topic, stamp));
        if !self.belongs_in_log(topic).await? {
            let mut commands = append_commands(topic, setting, entry);
            commands.extend(stamp.as_ref().map(|stamp| set_stamp_command(stamp, "")));
            if let Some(replies) = self.write_or_create(topic, commands, stamp.as_deref()).await? {
                let number = reject_errors(replies)?.first().and_then(parse_count);
                let Some(number) = number else {
                    let first = self.find_stamp(&stamp.unwrap_or_default()).await?;
                    return Ok(Some(first.unwrap_or(duplicate_of(0))));
                };
                self.after_append(topic, setting, number, stamp).await;
                return Ok(Some(StoredMessage { number, partition: None, is_duplicate: false }));
            }
        }
        // Stamps are not migrated: they stay where they are until they expire.
        let Some(stamp) = stamp else { return Ok(None) };
        match self.locate(topic).await? {
            TopicLocation::Log { stamps_until_ms }
                if self.host.cluster_time().await?.has_passed(stamps_until_ms) =>
            {
                Ok(None)
            }
            _ => self.find_stamp(&stamp).await,
        }
    }

    async fn after_append(
        &self,
        topic: &str,
        setting: &TopicRetentionSetting,
        number: u64,
        stamp: Option<String>,
    ) {
        if let Some(stamp) = stamp {
            // Store the number for retries. If this write is lost, a retry gets the number 0.
            self.data.ask(set_stamp_command(&stamp, &number.to_string())).await;
        }
        if setting.count_max.is_some()
            && number.is_multiple_of(TRIM_EVERY)
            && let Err(problem) = self.trim(topic).await
        {
            tracing::debug!(topic, %problem, "cannot trim a topic, the periodic task will");
        }
    }

    async fn find_stamp(&self, key: &str) -> Result<Option<StoredMessage>, Problem> {
        match self.data.call([b"get", key.as_bytes()]).await {
            Reply::Nothing => Ok(None),
            known @ Reply::Bulk(_) => Ok(Some(duplicate_of(parse_count(&known).unwrap_or_default()))),
            refused => Err(reply_to_problem(&refused)),
        }
    }

    /// Subscribers of live topics call this too, so unlike the other operations it leaves no key in a new cluster, which would
    /// prevent a restore.
    pub(crate) async fn bounds(&self, topic: &str) -> LegacyStreamResult<TopicLogBounds> {
        match self.has_stream(topic).await? {
            true => self.read_stream(topic, read_extent(&self.data, topic)).await,
            false => Ok(None),
        }
    }

    pub(crate) async fn read_after(&self, topic: &str, position: u64) -> LegacyStreamResult<MessagePage> {
        let read = async {
            parse_entries(self.data.ask(xrange_after_command(topic, position, PAGE_MESSAGES_MAX)).await)
        };
        Ok(self.read_stream(topic, read).await?.map(|entries| MessagePage {
            lost: entries.first().map_or(0, |first| first.number - 1 - position),
            position: entries.last().map_or(position, |last| last.number),
            is_last: entries.len() < PAGE_MESSAGES_MAX,
            entries,
        }))
    }

    /// Watches the topic's stream, unless the topic is known to be in the log.
    pub(crate) fn watch(&self, topic: &str) -> Option<KeyWatcher> {
        let is_in_log = matches!(self.known_location(topic), Some(TopicLocation::Log { .. }));
        (!is_in_log).then(|| self.data.changes(log_key(topic).as_bytes()))
    }

    pub(crate) async fn acked_position(
        &self,
        topic: &str,
        subscriber: &str,
    ) -> LegacyStreamResult<Option<u64>> {
        let read = async {
            match self.data.call([b"hget", positions_key(topic).as_bytes(), subscriber.as_bytes()]).await {
                refused @ Reply::Error(_) => Err(reply_to_problem(&refused)),
                position => Ok(parse_count(&position)),
            }
        };
        self.read_stream(topic, read).await
    }

    pub(crate) async fn advance_position(
        &self,
        topic: &str,
        subscriber: &str,
        number: u64,
    ) -> LegacyStreamResult<()> {
        let cap_at_last_message = async {
            let read = xrange_after_command(topic, number.saturating_sub(1), 1);
            match parse_entries(self.data.ask(read).await)?.is_empty() {
                true => Ok(number.min(read_extent(&self.data, topic).await?.last)),
                false => Ok(number),
            }
        };
        let Some(number) = self.read_stream(topic, cap_at_last_message).await? else { return Ok(None) };
        let advance = build_command(&[
            b"eval",
            ADVANCE_SCRIPT.as_bytes(),
            b"1",
            positions_key(topic).as_bytes(),
            subscriber.as_bytes(),
            number.to_string().as_bytes(),
        ]);
        Ok(self.write(topic, vec![advance]).await?.map(drop))
    }

    /// The streams with their message count and, if tracked, their size.
    pub(crate) async fn summaries(&self) -> Result<Vec<TopicSummary>, Problem> {
        let mut all = Vec::new();
        for topic in self.list_streams().await? {
            let reads = [
                build_command(&[b"xlen", log_key(&topic).as_bytes()]),
                build_command(&[b"get", byte_count_key(&topic).as_bytes()]),
            ];
            if let Some([length, bytes]) = self.read_stream(&topic, execute_array(&self.data, reads)).await? {
                let (messages, bytes) = (parse_count(&length).unwrap_or_default(), parse_count(&bytes));
                all.push(TopicSummary { topic, messages, bytes, partitions: None });
            }
        }
        Ok(all)
    }

    /// Trims all streams once.
    pub(crate) async fn trim_all(&self) -> Result<(), Problem> {
        for topic in self.list_streams().await? {
            self.trim(&topic).await?;
        }
        Ok(())
    }

    /// The topics that have a stream, in no order.
    async fn list_streams(&self) -> Result<Vec<String>, Problem> {
        Ok(self.data.keys(b"log:*").await?.iter().filter_map(|key| parse_log_key(key)).collect())
    }
}

fn duplicate_of(number: u64) -> StoredMessage {
    StoredMessage { number, partition: None, is_duplicate: true }
}

/// The commands that add a message and count its size.
fn append_commands(topic: &str, setting: &TopicRetentionSetting, entry: &TopicLogEntry) -> Vec<Vec<Bytes>> {
    let (log, bytes, wall_ms) = (log_key(topic), byte_count_key(topic), entry.wall_ms.to_string());
    let mut add =
        build_command(&[b"xadd", log.as_bytes(), b"0-*", b"p", &entry.payload, b"t", wall_ms.as_bytes()]);
    if let Some(cluster_ms) = entry.cluster_ms {
        add.extend(build_command(&[b"c", cluster_ms.to_string().as_bytes()]));
    }
    if !entry.reply.is_empty() {
        add.extend(build_command(&[b"r", &entry.reply]));
    }
    let count = match (setting.count_max, setting.bytes_max) {
        // Nodes of the previous release trim such a topic without counting what they remove.
        (Some(_), None) => build_command(&[b"del", bytes.as_bytes()]),
        _ => build_command(&[b"incrby", bytes.as_bytes(), entry.size().to_string().as_bytes()]),
    };
    vec![add, count]
}

fn set_stamp_command(key: &str, number: &str) -> Vec<Bytes> {
    let window_ms = STAMP_WINDOW.as_millis().to_string();
    build_command(&[b"set", key.as_bytes(), number.as_bytes(), b"PX", window_ms.as_bytes()])
}
