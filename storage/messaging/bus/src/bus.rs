//! Tracks local and remote subscriptions, and routes published messages to them.

use crate::backlog::{Backlog, EvictableMessageQueue, OutgoingPayload};
use crate::feed::{OutboundPeerFeed, RemoteSubscription};
use crate::message::{ForwardedMessage, Message, encode_part};
use crate::queue::{MessageFanOut, QueuedMessage, SubscriberQueue};
use crate::quota::SubscriptionQuota;
use crate::topic_filter::TopicFilter;
use bytes::Bytes;
use client::NodeId;
use common::btree::CollectBTree;
use parking_lot::Mutex;
use service_host::Host;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long to wait for other nodes to acknowledge a new subscription. A node that takes longer is unreachable, so its
/// messages would not arrive either.
const PROPAGATION_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A node's router for live messages.
#[derive(Debug, Default)]
pub struct Bus {
    last_subscriber_id: AtomicU64,
    pub(crate) backlog: Arc<Backlog>,
    quota: SubscriptionQuota,
    state: Mutex<BusSubscriptionState>,
    /// The version of the local subscriptions; increases with each change.
    pub(crate) subscription_version: watch::Sender<u64>,
    /// Increases whenever another node acknowledges a version or its link closes.
    link_changes: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct BusSubscriptionState {
    subscribers: HashMap<u64, Arc<SubscriberQueue>>,
    /// Subscriptions to exact topics, by topic.
    topics: HashMap<Bytes, Vec<LocalSubscription>>,
    patterns: Vec<LocalSubscription>,
    pub(crate) feeds: HashMap<u64, Arc<OutboundPeerFeed>>,
    /// The linked nodes, each with the last subscription version that it acknowledged.
    links: HashMap<NodeId, u64>,
    /// The feed for which each node last reported its subscriptions. It stays in `feeds` when it closes, to count losses.
    current_feeds: HashMap<NodeId, u64>,
    /// The nodes whose heartbeats have stopped.
    silent: BTreeSet<NodeId>,
}

#[derive(Clone, Debug)]
struct LocalSubscription {
    subscriber: u64,
    queue: Arc<SubscriberQueue>,
    interest: TopicFilter,
    group: Option<Bytes>,
}

/// A candidate to receive a consumer group's message.
enum ConsumerGroupTarget {
    Local(Arc<SubscriberQueue>, TopicFilter),
    Feed(u64),
}

impl Bus {
    /// Returns this node's bus, which all of its services share.
    pub fn of(host: &Host) -> Arc<Self> {
        let bus: Arc<Self> = host.shared();
        bus.backlog.attach(host.memory());
        bus.quota.attach(host.memory());
        bus
    }

    /// The room for subscriptions. A service asks it before it subscribes for a client.
    pub fn quota(&self) -> &SubscriptionQuota {
        &self.quota
    }

    /// Keeps a message's payload while a connection sends it. Drop `queued` before waiting for the client.
    pub fn begin_transfer(&self, queued: &QueuedMessage) -> OutgoingPayload {
        self.backlog.begin_transfer(&queued.message.payload, &queued.charge)
    }

    /// Registers a subscriber and returns its id.
    pub(crate) fn add_subscriber(&self, queue: Arc<SubscriberQueue>) -> u64 {
        let id = self.last_subscriber_id.fetch_add(1, Relaxed);
        self.state.lock().subscribers.insert(id, queue);
        id
    }

    /// Publishes a message and returns the number of receivers known to this node.
    pub fn say(&self, message: Message) -> usize {
        let message = message.into_shared();
        let state = self.state.lock();
        let mut fan_out = MessageFanOut::new(&self.backlog, &message);
        let (mut count, mut groups) = (0, BTreeMap::<Bytes, Vec<ConsumerGroupTarget>>::new());
        state.for_each_subscription(&message.topic, |wish, queue| match &wish.group {
            None => {
                queue.push(fan_out.entry(&wish.interest));
                count += 1;
            }
            Some(group) => {
                groups
                    .entry(group.clone())
                    .or_default()
                    .push(ConsumerGroupTarget::Local(queue.clone(), wish.interest.clone()));
            }
        });
        let mut sent = HashMap::<u64, ForwardedMessage>::new();
        for (id, feed) in &state.feeds {
            for RemoteSubscription { group, subscribers: ears, .. } in
                feed.matching_subscriptions(&message.topic)
            {
                match group {
                    None => {
                        let to = sent.entry(*id).or_insert_with(|| ForwardedMessage::from_message(&message));
                        to.is_for_all = true;
                        count += if state.is_counted(feed) { ears as usize } else { 0 };
                    }
                    Some(_) if feed.is_closed() => {}
                    Some(group) => {
                        let members = groups.entry(group).or_default();
                        members.extend((0..ears).map(|_| ConsumerGroupTarget::Feed(*id)));
                    }
                }
            }
        }
        for (group, mut members) in groups {
            count += 1;
            if members.iter().any(|member| !state.is_silent(member)) {
                members.retain(|member| !state.is_silent(member));
            }
            match members.swap_remove(rand::random_range(0..members.len())) {
                ConsumerGroupTarget::Local(queue, interest) => queue.push(fan_out.entry(&interest)),
                ConsumerGroupTarget::Feed(id) => sent
                    .entry(id)
                    .or_insert_with(|| ForwardedMessage::from_message(&message))
                    .groups
                    .push(group),
            }
        }
        for (id, sent) in sent {
            if let Some(feed) = state.feeds.get(&id) {
                feed.push(sent, &fan_out.charge);
            }
        }
        drop(fan_out);
        self.backlog.shed(state.queues());
        count
    }

    /// What [`say`](Self::say) would return for a topic; nothing is sent.
    pub fn receiver_count(&self, topic: &Bytes) -> usize {
        let (state, mut count, mut groups) = (self.state.lock(), 0, BTreeSet::new());
        state.for_each_subscription(topic, |wish, _| {
            count += usize::from(wish.group.as_ref().is_none_or(|group| groups.insert(group.clone())));
        });
        for feed in state.feeds.values() {
            for RemoteSubscription { group, subscribers: ears, .. } in feed.matching_subscriptions(topic) {
                count += match group {
                    Some(_) if feed.is_closed() => 0,
                    Some(group) => usize::from(groups.insert(group)),
                    None if state.is_counted(feed) => ears as usize,
                    None => 0,
                };
            }
        }
        count
    }

    /// Delivers a message from another node to the local subscribers.
    pub(crate) fn deliver_remote_message(
        &self,
        ForwardedMessage { message, is_for_all, groups }: ForwardedMessage,
    ) {
        let message = message.into_shared();
        let state = self.state.lock();
        let mut fan_out = MessageFanOut::new(&self.backlog, &message);
        let mut members = BTreeMap::<Bytes, Vec<(Arc<SubscriberQueue>, TopicFilter)>>::new();
        state.for_each_subscription(&message.topic, |wish, queue| match &wish.group {
            None if is_for_all => queue.push(fan_out.entry(&wish.interest)),
            Some(group) if groups.contains(group) => {
                members.entry(group.clone()).or_default().push((queue.clone(), wish.interest.clone()));
            }
            _ => {}
        });
        for mut members in members.into_values() {
            let (queue, interest) = members.swap_remove(rand::random_range(0..members.len()));
            queue.push(fan_out.entry(&interest));
        }
        drop(fan_out);
        self.backlog.shed(state.queues());
    }

    /// Notifies all local subscribers that have a subscription that messages were lost.
    pub(crate) fn report_lost_messages(&self, count: u64) {
        if count == 0 {
            return;
        }
        let state = self.state.lock();
        let subscriptions = state.topics.values().flatten().chain(&state.patterns);
        let queues: HashMap<_, _> = subscriptions.map(|wish| (wish.subscriber, &wish.queue)).collect();
        queues.values().for_each(|queue| queue.record_lost(count));
    }

    pub(crate) async fn add_subscription(
        &self,
        (ear, queue): (u64, &Arc<SubscriberQueue>),
        interest: TopicFilter,
        group: Option<Bytes>,
    ) {
        let wish = LocalSubscription { subscriber: ear, queue: queue.clone(), interest, group };
        {
            let mut state = self.state.lock();
            let known = match &wish.interest {
                TopicFilter::Topic(topic) => state.topics.entry(topic.clone()).or_default(),
                _ => &mut state.patterns,
            };
            if known.iter().any(|known| known.subscriber == ear && known.interest == wish.interest) {
                return;
            }
            known.push(wish);
        }
        self.subscription_version.send_modify(|wishes| *wishes += 1);
        self.wait_for_propagation().await;
    }

    /// Waits until the other nodes know this node's subscriptions as they are now. A node that stops answering delays that by
    /// 1.5 s at most, and not at all once it counts as silent: that is when its clients subscribe here.
    pub async fn wait_for_propagation(&self) {
        let own = *self.subscription_version.borrow();
        let mut link_changes = self.link_changes.subscribe();
        let all_know = async {
            while self.state.lock().awaits_acknowledgement(own) {
                if link_changes.changed().await.is_err() {
                    break;
                }
            }
        };
        if timeout(PROPAGATION_TIMEOUT, all_know).await.is_err() {
            tracing::debug!("another node did not acknowledge this node's subscriptions in time");
        }
    }

    pub(crate) fn remove_subscription(&self, ear: u64, interest: &TopicFilter) {
        let mut state = self.state.lock();
        let stays = |wish: &LocalSubscription| wish.subscriber != ear || wish.interest != *interest;
        if !matches!(interest, TopicFilter::Topic(_)) {
            state.patterns.retain(stays);
        } else if let Some(wishes) = state.topics.get_mut(interest.text()) {
            wishes.retain(stays);
            if wishes.is_empty() {
                state.topics.remove(interest.text());
            }
        }
        drop(state);
        self.subscription_version.send_modify(|wishes| *wishes += 1);
    }

    pub(crate) fn remove_subscriber(&self, ear: u64) {
        let mut state = self.state.lock();
        state.subscribers.remove(&ear);
        state.remove_subscriptions(|wish| wish.subscriber == ear);
        drop(state);
        self.subscription_version.send_modify(|wishes| *wishes += 1);
    }

    /// Returns the version of the local subscriptions and their encoding for other nodes.
    pub(crate) fn encode_subscriptions(&self) -> (u64, Vec<u8>) {
        let number = *self.subscription_version.borrow();
        let mut all = BTreeMap::<(Vec<u8>, Option<Bytes>), u32>::new();
        let state = self.state.lock();
        for wish in state.topics.values().flatten().chain(&state.patterns) {
            let mut interest = Vec::new();
            wish.interest.encode(&mut interest);
            *all.entry((interest, wish.group.clone())).or_default() += 1;
        }
        drop(state);
        let mut bytes = Vec::new();
        for ((interest, group), ears) in all {
            bytes.extend_from_slice(&interest);
            encode_part(&mut bytes, u8::from(group.is_some()), &group.unwrap_or_default());
            encode_part(&mut bytes, 0, &ears.to_be_bytes());
        }
        (number, bytes)
    }

    /// Records the subscription version that a node acknowledged; `None` removes the link.
    pub(crate) fn set_acked_version(&self, node: NodeId, knows: Option<u64>) {
        {
            let mut state = self.state.lock();
            match knows {
                Some(number) => state.links.insert(node, number),
                None => state.links.remove(&node),
            };
        }
        self.link_changes.send_modify(|change_count| *change_count += 1);
    }

    /// Marks a node as silent or not. Consumer groups prefer members elsewhere, because messages would wait for the node.
    pub(crate) fn set_silent(&self, node: NodeId, is_silent: bool) {
        if is_silent {
            self.state.lock().silent.insert(node);
            self.link_changes.send_modify(|change_count| *change_count += 1);
        } else {
            self.state.lock().silent.remove(&node);
        }
    }

    pub(crate) fn find_feed(&self, id: u64) -> Option<Arc<OutboundPeerFeed>> {
        self.state.lock().feeds.get(&id).filter(|feed| !feed.is_closed()).cloned()
    }

    pub(crate) fn open_feed(&self, id: u64, feed: Arc<OutboundPeerFeed>) {
        self.state.lock().feeds.insert(id, feed);
    }

    /// Replaces the subscriptions of the node that listens to a feed.
    pub(crate) fn set_feed_subscriptions(
        &self,
        id: u64,
        feed: &OutboundPeerFeed,
        subscriptions: Vec<RemoteSubscription>,
    ) {
        let mut state = self.state.lock();
        if feed.is_closed() {
            return;
        }
        let earlier = feed.listener.and_then(|node| state.current_feeds.insert(node, id));
        if let Some(earlier) = earlier.filter(|earlier| *earlier != id).and_then(|id| state.feeds.remove(&id))
        {
            feed.continue_from(&earlier);
        }
        feed.set_subscriptions(subscriptions);
    }

    pub(crate) fn close_feed(&self, id: u64) {
        let mut state = self.state.lock();
        state.feeds.get(&id).inspect(|feed| feed.close());
        if state.current_feeds.values().all(|current| *current != id) {
            state.feeds.remove(&id);
        }
    }

    /// Removes the link to a node that has left the cluster or its address, and its feed.
    pub(crate) fn forget_node(&self, node: NodeId) {
        let feed = self.state.lock().current_feeds.remove(&node);
        feed.into_iter().for_each(|id| self.close_feed(id));
        self.set_acked_version(node, None);
    }

    /// Returns the subscriber count of each topic and pattern across the cluster, without silent nodes. Sends no request,
    /// because other nodes report their changes.
    pub fn subscriber_counts(&self) -> HashMap<TopicFilter, usize> {
        let (state, mut all) = (self.state.lock(), HashMap::new());
        for wish in state.topics.values().flatten().chain(&state.patterns) {
            *all.entry(wish.interest.clone()).or_default() += 1;
        }
        let feeds = state.feeds.values().filter(|feed| state.is_counted(feed));
        for RemoteSubscription { interest, subscribers: ears, .. } in
            feeds.flat_map(|feed| feed.all_subscriptions())
        {
            *all.entry(interest).or_default() += ears as usize;
        }
        all
    }

    /// Whether [`subscriber_counts`](Self::subscriber_counts) includes another node.
    pub fn counts_subscribers_of(&self, node: NodeId) -> bool {
        let state = self.state.lock();
        state.feeds.values().any(|feed| feed.listener == Some(node) && state.is_counted(feed))
    }

    /// Returns the local subscriber count of each topic, and the number of pattern subscriptions.
    pub fn topics(&self) -> (BTreeMap<Bytes, usize>, usize) {
        let state = self.state.lock();
        let topics = state.topics.iter().map(|(topic, wishes)| (topic.clone(), wishes.len()));
        (topics.collect_map(), state.patterns.len())
    }
}

impl BusSubscriptionState {
    fn queues(&self) -> impl Iterator<Item = &dyn EvictableMessageQueue> {
        let feeds = self.feeds.values().map(|feed| &**feed as &dyn EvictableMessageQueue);
        self.subscribers.values().map(|queue| &**queue as &dyn EvictableMessageQueue).chain(feeds)
    }

    /// Whether a node that is not silent lacks this version of the subscriptions.
    fn awaits_acknowledgement(&self, version: u64) -> bool {
        self.links.iter().any(|(node, known)| *known < version && !self.silent.contains(node))
    }

    /// Whether the subscribers behind a feed count: it is open, and its node is not silent.
    fn is_counted(&self, feed: &OutboundPeerFeed) -> bool {
        !feed.is_closed() && feed.listener.is_none_or(|node| !self.silent.contains(&node))
    }

    fn is_silent(&self, member: &ConsumerGroupTarget) -> bool {
        let ConsumerGroupTarget::Feed(id) = member else { return false };
        self.feeds.get(id).and_then(|feed| feed.listener).is_some_and(|node| self.silent.contains(&node))
    }

    /// Calls the closure for each subscription that matches a topic, with its subscriber's queue.
    fn for_each_subscription(
        &self,
        topic: &Bytes,
        mut visit: impl FnMut(&LocalSubscription, &Arc<SubscriberQueue>),
    ) {
        let patterns = self
            .patterns
            .iter()
            .filter(|wish| wish.interest.wants(topic) && wish.queue.scope.lock().contains(topic));
        for wish in self.topics.get(topic).into_iter().flatten().chain(patterns) {
            visit(wish, &wish.queue);
        }
    }

    fn remove_subscriptions(&mut self, is_over: impl Fn(&LocalSubscription) -> bool) {
        self.topics.retain(|_, wishes| {
            wishes.retain(|wish| !is_over(wish));
            !wishes.is_empty()
        });
        self.patterns.retain(|wish| !is_over(wish));
    }
}

impl ForwardedMessage {
    fn from_message(message: &Message) -> Self {
        Self { message: message.clone(), ..Self::default() }
    }
}
