//! Reads the topics of a group of the consumer protocol: when a subscription changes, and about once per heartbeat interval.
//!
//! A pattern is matched during a heartbeat of one of its subscribers, against the topics that this member's token reads. What
//! cannot be read stays as the group knows it, so an outage takes no partition from a member.

use super::consumer::ConsumerGroup;
use super::pattern::compile_pattern;
use super::record::{TopicMetadata, TopicSnapshot};
use crate::broker::Broker;
use crate::partition_lookup::CONCURRENT_READS_MAX;
use common::btree::CollectBTree;
use futures_util::{StreamExt, stream};
use service_host::{Caller, MemoryClass, Right, count_scans};
use service_partitions::{Error, Topic, check_topic_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

/// How long the group's requests wait for the matching of patterns, and again for the reading of topics.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A group with more topics finds their changes in the node's listing.
const SINGLE_READS_MAX: usize = 32;

type TopicListing = Arc<BTreeMap<String, TopicMetadata>>;

/// The listing that a node's groups share, and when it was read. It is locked during a read.
#[derive(Default)]
struct ListingCache(Mutex<Option<(Instant, TopicListing)>>);

/// The sender of a heartbeat or join.
pub(super) struct Subscriber {
    pub caller: Caller,
    pub pattern: Option<String>,
}

/// When one group reads its topics next.
pub(super) struct TopicRefresh {
    interval: Duration,
    topics_due: Instant,
    /// A pattern that is not here is due.
    patterns_due: BTreeMap<String, Instant>,
}

impl TopicRefresh {
    pub(super) fn new(heartbeat_interval_ms: u32) -> Self {
        // A little shorter, or a lone member would refresh only at every second heartbeat.
        let interval = Duration::from_millis(heartbeat_interval_ms.into()) * 4 / 5;
        Self { interval, topics_due: Instant::now(), patterns_due: BTreeMap::new() }
    }

    /// The group's topics and whether all could be read; `None` if nothing is due.
    pub(super) async fn read(
        &mut self,
        broker: &Arc<Broker>,
        group: &ConsumerGroup,
        subscribers: &[Subscriber],
    ) -> Option<(TopicSnapshot, bool)> {
        let (known, now, is_needed) = (group.topics(), Instant::now(), group.needs_topics());
        self.patterns_due
            .retain(|pattern, due| *due > now && (!is_needed || known.matches.contains_key(pattern)));
        let mut patterns = subscribers
            .iter()
            .filter_map(|each| Some((each.pattern.clone()?, each.caller.clone())))
            .collect_map();
        patterns.retain(|pattern, _| !self.patterns_due.contains_key(pattern));
        if !is_needed && patterns.is_empty() && now < self.topics_due {
            return None;
        }
        let (mut matches, deadline) = (known.matches.clone(), now + TIMEOUT);
        let listing = match !patterns.is_empty() || group.used_topics(&matches).len() > SINGLE_READS_MAX {
            // In a task, so that a slow listing is there for the next refresh.
            true => timeout_at(
                deadline,
                common::task::spawn(list_topics(broker.clone(), self.interval, deadline)),
            )
            .await
            .ok()
            .and_then(|joined| joined.ok()?),
            false => None,
        };
        if let Some(listing) = listing.clone().filter(|_| !patterns.is_empty()) {
            let patterns = patterns.clone();
            let matching = common::task::spawn_blocking(move || match_patterns(patterns, &listing, deadline));
            matches.extend(matching.await.unwrap_or_default());
        }
        let mut topics = TopicSnapshot { by_name: BTreeMap::new(), matches };
        let mut names = group.used_topics(&topics.matches);
        topics
            .by_name
            .extend(names.iter().filter_map(|name| Some((name.clone(), *known.by_name.get(name)?))));
        // The listing may be older than what the group knows, so it only says which topics are worth a read.
        names.retain(|name| {
            let known = known.by_name.get(name);
            check_topic_name(name).is_ok()
                && (listing.as_ref().is_none_or(|listing| listing.get(name) != known)
                    || (is_needed && known.is_none()))
        });
        let is_complete = read_topics(broker, names, &mut topics.by_name).await;
        self.topics_due = Instant::now() + self.interval;
        self.patterns_due.extend(patterns.into_keys().map(|pattern| (pattern, self.topics_due)));
        Some((topics, is_complete))
    }
}

/// Updates `names` in `topics`. Returns whether all could be read.
async fn read_topics(
    broker: &Broker,
    names: BTreeSet<String>,
    topics: &mut BTreeMap<String, TopicMetadata>,
) -> bool {
    let (mut unread, deadline) = (names.len(), Instant::now() + TIMEOUT);
    let read = |name: String| async move { (broker.log.fresh_topic(&name).await, name) };
    let mut reads = stream::iter(names).map(read).buffer_unordered(CONCURRENT_READS_MAX);
    while let Ok(Some((topic, name))) = timeout_at(deadline, reads.next()).await {
        match topic {
            Ok(topic) => topics.insert(name, metadata_of(&topic)),
            Err(Error::UnknownTopic(_)) => topics.remove(&name),
            Err(error) => {
                tracing::debug!(topic = name, %error, "cannot read a topic of a consumer group");
                continue;
            }
        };
        unread -= 1;
    }
    unread == 0
}

/// The `deadline` is for the wait behind another group's read.
async fn list_topics(broker: Arc<Broker>, age_max: Duration, deadline: Instant) -> Option<TopicListing> {
    let cache = broker.host.shared::<ListingCache>();
    let mut cached = timeout_at(deadline, cache.0.lock()).await.ok()?;
    if cached.as_ref().is_none_or(|(read, _)| read.elapsed() >= age_max) {
        let account = broker.host.memory().account("kafka groups", MemoryClass::Read);
        let (topics, _memory) = count_scans(&account, broker.log.list_topics()).await;
        let topics = topics
            .inspect_err(|error| tracing::debug!(%error, "cannot list the topics for consumer groups"))
            .ok()?;
        let visible = topics.iter().filter(|topic| check_topic_name(&topic.name).is_ok());
        let listing = visible.map(|topic| (topic.name.clone(), metadata_of(topic))).collect_map();
        *cached = Some((Instant::now(), Arc::new(listing)));
    }
    cached.as_ref().map(|(_, listing)| listing.clone())
}

/// The matches of the patterns that are done by the deadline.
fn match_patterns(
    patterns: BTreeMap<String, Caller>,
    listing: &TopicListing,
    deadline: Instant,
) -> Vec<(String, BTreeSet<String>)> {
    let matches = patterns.into_iter().map_while(|(pattern, caller)| {
        let (regex, mut names) = (compile_pattern(&pattern).ok()?, BTreeSet::new());
        for name in listing.keys() {
            if Instant::now() >= deadline {
                tracing::warn!(
                    pattern,
                    "matching a consumer's regular expression timed out; it keeps its topics"
                );
                return None;
            }
            if regex.is_match(name.as_bytes()) && caller.may_access_topic(Right::Read, name).is_ok() {
                names.insert(name.clone());
            }
        }
        Some((pattern, names))
    });
    matches.collect()
}

fn metadata_of(topic: &Topic) -> TopicMetadata {
    TopicMetadata { id: topic.id, partitions: topic.partitions }
}
