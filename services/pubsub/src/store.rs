//! Where the messages of persistent topics and their subscribers' state are stored: the log, or a stream that has not been migrated.

use crate::address::TopicAddress;
use crate::consumer::{GroupConsumer, GroupFetch};
use crate::legacy_streams::LegacyStreams;
use crate::log_store::LogStore;
use crate::message::{
    MessagePage, MessageStamp, PAGE_MESSAGES_MAX, StoredMessage, TopicLogBounds, TopicLogEntry, hold_payloads,
};
use crate::overview::TopicSummary;
use crate::setting::{TopicRetentionSetting, is_pattern};
use crate::setting_cache::TopicSettingCache;
use common::btree::CollectBTree;
use futures_util::future::OptionFuture;
use service_host::{Caller, Failure, Host, MemoryAccount, Problem};
use service_keyspace::{InProcessRedisClient, KeyWatcher};
use service_partitions::AppendWatch;
use service_wakeups::Subscription;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// How often retention checks all topics.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);

/// How often the state of deleted topics' subscribers is removed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);

/// The store of all persistent topics.
#[derive(Debug)]
pub(crate) struct TopicStore {
    settings: Arc<TopicSettingCache>,
    pub(crate) logs: Arc<LogStore>,
    streams: LegacyStreams,
}

/// A persistent topic as this node knows it.
#[derive(Clone, Debug)]
pub(crate) struct PersistentTopic {
    pub(crate) setting: TopicRetentionSetting,
    pub(crate) log: LogIdentity,
}

/// The log in which a topic's numbers count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogIdentity {
    /// `None` until the topic is in the log. If it changes after that, the topic has been deleted and its numbers start again.
    pub(crate) id: Option<u64>,
    pub(crate) partitions: u32,
}

/// Tells a subscription when to look at its topic again.
#[derive(Debug)]
pub(crate) struct TopicWatch {
    settings: watch::Receiver<u64>,
    catalog: Subscription,
    appends: Option<AppendWatch>,
    groups: Option<Subscription>,
    stream: Option<KeyWatcher>,
}

impl TopicWatch {
    /// Waits for a change since the last call, or since the watch was made.
    pub(crate) async fn changed(&mut self) {
        tokio::select! {
            biased;
            Ok(()) = self.settings.changed() => {}
            () = self.catalog.changed() => {}
            Some(()) = OptionFuture::from(self.appends.as_ref().map(AppendWatch::changed)) => {}
            Some(()) = OptionFuture::from(self.groups.as_ref().map(Subscription::changed)) => {}
            Some(()) = OptionFuture::from(self.stream.as_mut().map(KeyWatcher::next)) => {}
        }
    }
}

/// Returns the result of an operation on the addressed topic's stream, if it has one. A stream counts as partition 0.
macro_rules! return_if_stream {
    ($address:expr, $operation:expr) => {
        if $address.partition.unwrap_or(0) == 0
            && let Some(result) = $operation.await?
        {
            return Ok(result);
        }
    };
}

impl TopicStore {
    pub(crate) fn new(host: &Host, data: InProcessRedisClient, settings: Arc<TopicSettingCache>) -> Self {
        let logs = Arc::new(LogStore::new(host, settings.clone()));
        Self { streams: LegacyStreams::new(host, data, settings.clone(), logs.clone()), settings, logs }
    }

    /// Follows the log's topics and the consumer groups; every node runs this.
    pub(crate) async fn follow_changes(&self) -> Result<(), Failure> {
        tokio::select! {
            biased;
            error = self.logs.catalog.follow(self.logs.wait_until_supported()) => Err(error.into()),
            never = self.logs.follow_groups() => match never {},
        }
    }

    /// Enforces retention and migrates streams; one node runs this.
    pub(crate) async fn run_maintenance(&self) -> Result<(), Failure> {
        let trim = async {
            loop {
                if !self.settings.all_settings().await?.is_empty() {
                    self.logs.trim_all().await?;
                    self.streams.trim_all().await?;
                }
                sleep(TRIM_INTERVAL).await;
            }
        };
        let clean_up = async {
            loop {
                sleep(CLEANUP_INTERVAL).await;
                self.logs.forget_deleted_topics().await?;
            }
        };
        tokio::select! {
            biased;
            failed = trim => failed,
            failed = clean_up => failed,
            never = self.streams.run_migrations() => match never {},
        }
    }

    /// Looks a topic up without a request to the cluster; `None` for a live topic or a pattern.
    pub(crate) async fn describe(&self, address: &TopicAddress) -> Result<Option<PersistentTopic>, Problem> {
        let name = &address.topic;
        if is_pattern(name) {
            return Ok(None);
        }
        let topic = self.logs.catalog.get(name).await?;
        let setting = self.logs.setting_of(name, topic.as_deref()).await?;
        let log = LogIdentity::of(topic.as_deref());
        match (setting, address.partition) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(Problem::bad_request(format!("a live topic has no partitions: {name}"))),
            (Some(setting), None) => Ok(Some(PersistentTopic { setting, log })),
            (Some(setting), Some(_)) => {
                address.select_partition(log.partitions).map(|_| Some(PersistentTopic { setting, log }))
            }
        }
    }

    /// The log of a topic, which a live one may have from earlier.
    pub(crate) async fn log_identity(&self, topic: &str) -> Result<LogIdentity, Problem> {
        Ok(LogIdentity::of(self.logs.catalog.get(topic).await?.as_deref()))
    }

    /// Makes [`describe`](Self::describe) know a topic that was created before this call.
    pub(crate) async fn catch_up(&self, name: &str) -> Result<(), Problem> {
        if is_pattern(name) { Ok(()) } else { self.logs.catch_up(name).await }
    }

    /// Creates a topic in the log before its first message, so that the other interfaces find it. Returns its id there, unless it
    /// belongs in a stream.
    pub(crate) async fn create(&self, address: &TopicAddress) -> Result<Option<u64>, Problem> {
        match self.streams.belongs_in_log(&address.topic).await? {
            true => Ok(Some(self.logs.find_or_create(address).await?.id)),
            false => Ok(None),
        }
    }

    /// Stores a message, unless the topic got one with this stamp within the last hour.
    pub(crate) async fn append(
        &self,
        caller: &Caller,
        address: &TopicAddress,
        setting: &TopicRetentionSetting,
        entry: TopicLogEntry,
        stamp: Option<&MessageStamp>,
    ) -> Result<StoredMessage, Problem> {
        let id = stamp.map(MessageStamp::message_id);
        return_if_stream!(address, self.streams.append(&address.topic, setting, &entry, id.as_deref()));
        self.logs.append(caller, address, entry, stamp).await
    }

    /// The bounds of a partition, which need not exist.
    pub(crate) async fn bounds(&self, address: &TopicAddress) -> Result<TopicLogBounds, Problem> {
        return_if_stream!(address, self.streams.bounds(&address.topic));
        self.logs.bounds(address).await
    }

    /// Reads the messages after the number `position`. Their payloads hold `memory`.
    pub(crate) async fn read_after(
        &self,
        address: &TopicAddress,
        position: u64,
        memory: &MemoryAccount,
    ) -> Result<MessagePage, Problem> {
        return_if_stream!(address, async {
            let mut page = self.streams.read_after(&address.topic, position).await?;
            if let Some(page) = &mut page {
                hold_payloads(&mut page.entries, memory, None)?;
            }
            Ok::<_, Problem>(page)
        });
        self.logs.read_after(address, position, PAGE_MESSAGES_MAX, memory).await
    }

    /// Watches what [`describe`](Self::describe) says about a topic.
    pub(crate) fn watch_description(&self, topic: &str) -> TopicWatch {
        let (settings, catalog) = (self.settings.watch_changes(), self.logs.catalog.subscribe(topic));
        TopicWatch { settings, catalog, appends: None, groups: None, stream: None }
    }

    /// Also watches a partition's messages. Make a new watch before each read, because the topic may have moved.
    pub(crate) fn watch_messages(&self, address: &TopicAddress) -> TopicWatch {
        let description = self.watch_description(&address.topic);
        let (appends, stream) = (self.logs.watch_appends(address), self.streams.watch(&address.topic));
        TopicWatch { appends, stream, ..description }
    }

    /// Also watches the topic's consumer groups.
    pub(crate) fn watch_groups(&self, address: &TopicAddress) -> TopicWatch {
        let groups = Some(self.logs.group_signals.subscribe(address.topic.as_bytes()));
        TopicWatch { groups, ..self.watch_messages(address) }
    }

    /// The highest number that a named subscriber has acknowledged.
    pub(crate) async fn acked_position(
        &self,
        address: &TopicAddress,
        subscriber: &str,
    ) -> Result<Option<u64>, Problem> {
        return_if_stream!(address, self.streams.acked_position(&address.topic, subscriber));
        self.logs.acked_position(address, subscriber).await
    }

    /// Raises that number, at most to the last message: it never moves back, so one beyond the end would skip messages for good.
    pub(crate) async fn advance_position(
        &self,
        address: &TopicAddress,
        subscriber: &str,
        number: u64,
    ) -> Result<(), Problem> {
        return_if_stream!(address, self.streams.advance_position(&address.topic, subscriber, number));
        self.logs.advance_position(address, subscriber, number).await
    }

    /// Creates a group unless it exists. It starts after the number `after`, or else at the end.
    pub(crate) async fn join_group(
        &self,
        address: &TopicAddress,
        group: &str,
        after: Option<u64>,
    ) -> Result<(), Problem> {
        return_if_stream!(address, self.streams.join_group(&address.topic, group, after));
        self.logs.join_group(address, group, after).await
    }

    /// Assigns a member the messages that its window asks for. It writes nothing if there are none, because a write wakes all members.
    pub(crate) async fn fetch_for_group(
        &self,
        address: &TopicAddress,
        consumer: &mut GroupConsumer,
    ) -> Result<GroupFetch, Problem> {
        return_if_stream!(address, async {
            let mut fetch = self.streams.fetch_for_group(&address.topic, consumer).await?;
            if let Some(GroupFetch::Fetched { messages, .. }) = &mut fetch {
                hold_payloads(messages, &consumer.memory, None)?;
            }
            Ok::<_, Problem>(fetch)
        });
        self.logs.fetch_for_group(address, consumer).await
    }

    /// Records that a group is done with one message.
    pub(crate) async fn acknowledge_in_group(
        &self,
        address: &TopicAddress,
        group: &str,
        number: u64,
    ) -> Result<(), Problem> {
        return_if_stream!(address, self.streams.acknowledge_in_group(&address.topic, group, number));
        self.logs.acknowledge_in_group(address, group, number).await
    }

    /// The `wanted` topics that hold or have held messages, by name.
    pub(crate) async fn summaries(
        &self,
        wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<TopicSummary>, Problem> {
        // In this order, a topic that moves meanwhile is not missed.
        let mut streams = self.streams.summaries().await?;
        streams.retain(|summary| wanted(&summary.topic));
        let all = self.logs.summaries(wanted).await?.into_iter().chain(streams);
        Ok(all.map(|summary| (summary.topic.clone(), summary)).collect_map().into_values().collect())
    }
}

impl LogIdentity {
    fn of(topic: Option<&service_partitions::Topic>) -> Self {
        Self { id: topic.map(|topic| topic.id), partitions: topic.map_or(1, |topic| topic.partitions) }
    }
}
