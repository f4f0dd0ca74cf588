//! Tracks local and remote subscriptions, and routes published messages to them.

use crate::feed::{Feed, Wanted};
use crate::interest::Interest;
use crate::message::{Message, Sent, put};
use crate::queue::Queue;
use bytes::Bytes;
use client::NodeId;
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
const PATIENCE: Duration = Duration::from_millis(1_500);

/// A node's router for live messages.
#[derive(Debug, Default)]
pub struct Bus {
    last_ear: AtomicU64,
    state: Mutex<State>,
    /// The version of the local subscriptions; increases with each change.
    pub(crate) wishes: watch::Sender<u64>,
    /// Increases whenever another node acknowledges a version or its link closes.
    told: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    ears: HashMap<u64, Arc<Queue>>,
    /// Subscriptions to exact topics, by topic.
    topics: HashMap<Bytes, Vec<Wish>>,
    patterns: Vec<Wish>,
    pub(crate) feeds: HashMap<u64, Arc<Feed>>,
    /// The linked nodes, each with the last subscription version that it acknowledged.
    links: HashMap<NodeId, u64>,
    /// The feed for which each node last reported its subscriptions. After a partition, its earlier feed can stay open for a while.
    current_feeds: HashMap<NodeId, u64>,
    /// The nodes whose heartbeats have stopped.
    silent: BTreeSet<NodeId>,
}

#[derive(Clone, Debug)]
struct Wish {
    ear: u64,
    interest: Interest,
    group: Option<Bytes>,
}

/// A candidate to receive a consumer group's message.
enum Member {
    Ear(Arc<Queue>, Interest),
    Feed(u64),
}

impl Bus {
    /// Returns this node's bus, which all of its services share.
    pub fn of(host: &Host) -> Arc<Self> {
        host.shared()
    }

    /// Registers a subscriber and returns its id.
    pub(crate) fn add(&self, queue: Arc<Queue>) -> u64 {
        let id = self.last_ear.fetch_add(1, Relaxed);
        self.state.lock().ears.insert(id, queue);
        id
    }

    /// Publishes a message and returns the number of receivers known to this node.
    pub fn say(&self, message: Message) -> usize {
        let message = Arc::new(message);
        let state = self.state.lock();
        let (mut count, mut groups) = (0, BTreeMap::<Bytes, Vec<Member>>::new());
        state.each_wish(&message.topic, |wish, queue| match &wish.group {
            None => {
                queue.push(&wish.interest, &message);
                count += 1;
            }
            Some(group) => {
                groups
                    .entry(group.clone())
                    .or_default()
                    .push(Member::Ear(queue.clone(), wish.interest.clone()));
            }
        });
        let mut sent = HashMap::<u64, Sent>::new();
        for (id, feed) in &state.feeds {
            for Wanted { group, ears, .. } in feed.wanted(&message.topic) {
                match group {
                    None => {
                        let to = sent.entry(*id).or_insert_with(|| Sent::of(&message));
                        to.is_for_all = true;
                        count += if state.is_counted(*id, feed) { ears as usize } else { 0 };
                    }
                    Some(group) => {
                        let members = groups.entry(group).or_default();
                        members.extend((0..ears).map(|_| Member::Feed(*id)));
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
                Member::Ear(queue, interest) => queue.push(&interest, &message),
                Member::Feed(id) => sent.entry(id).or_insert_with(|| Sent::of(&message)).groups.push(group),
            }
        }
        for (id, sent) in sent {
            if let Some(feed) = state.feeds.get(&id) {
                feed.push(&sent.write());
            }
        }
        count
    }

    /// What [`say`](Self::say) would return for a topic; nothing is sent.
    pub fn receiver_count(&self, topic: &Bytes) -> usize {
        let (state, mut count, mut groups) = (self.state.lock(), 0, BTreeSet::new());
        state.each_wish(topic, |wish, _| {
            count += usize::from(wish.group.as_ref().is_none_or(|group| groups.insert(group.clone())));
        });
        for (id, feed) in &state.feeds {
            for Wanted { group, ears, .. } in feed.wanted(topic) {
                count += match group {
                    Some(group) => usize::from(groups.insert(group)),
                    None if state.is_counted(*id, feed) => ears as usize,
                    None => 0,
                };
            }
        }
        count
    }

    /// Delivers a message from another node to the local subscribers.
    pub(crate) fn arrived(&self, Sent { message, is_for_all, groups }: Sent) {
        let message = Arc::new(message);
        let state = self.state.lock();
        let mut members = BTreeMap::<Bytes, Vec<(Arc<Queue>, Interest)>>::new();
        state.each_wish(&message.topic, |wish, queue| match &wish.group {
            None if is_for_all => queue.push(&wish.interest, &message),
            Some(group) if groups.contains(group) => {
                members.entry(group.clone()).or_default().push((queue.clone(), wish.interest.clone()));
            }
            _ => {}
        });
        for mut members in members.into_values() {
            let (queue, interest) = members.swap_remove(rand::random_range(0..members.len()));
            queue.push(&interest, &message);
        }
    }

    /// Notifies all local subscribers that messages were lost.
    pub(crate) fn lost(&self, count: u64) {
        self.state.lock().ears.values().for_each(|queue| queue.lose(count));
    }

    pub(crate) async fn want(&self, ear: u64, interest: Interest, group: Option<Bytes>) {
        let wish = Wish { ear, interest, group };
        {
            let mut state = self.state.lock();
            let known = match &wish.interest {
                Interest::Topic(topic) => state.topics.entry(topic.clone()).or_default(),
                _ => &mut state.patterns,
            };
            if known.iter().any(|known| known.ear == ear && known.interest == wish.interest) {
                return;
            }
            known.push(wish);
        }
        self.wishes.send_modify(|wishes| *wishes += 1);
        self.propagated().await;
    }

    /// Waits until the other nodes know this node's subscriptions as they are now. A silent node delays that by 1.5 s at most.
    pub async fn propagated(&self) {
        let own = *self.wishes.borrow();
        let mut told = self.told.subscribe();
        let all_know = async {
            while self.state.lock().links.values().any(|known| *known < own) {
                if told.changed().await.is_err() {
                    break;
                }
            }
        };
        if timeout(PATIENCE, all_know).await.is_err() {
            tracing::debug!("another node did not acknowledge this node's subscriptions in time");
        }
    }

    pub(crate) fn leave(&self, ear: u64, interest: &Interest) {
        self.state.lock().drop_wishes(|wish| wish.ear == ear && wish.interest == *interest);
        self.wishes.send_modify(|wishes| *wishes += 1);
    }

    pub(crate) fn forget(&self, ear: u64) {
        let mut state = self.state.lock();
        state.ears.remove(&ear);
        state.drop_wishes(|wish| wish.ear == ear);
        drop(state);
        self.wishes.send_modify(|wishes| *wishes += 1);
    }

    /// Returns the version of the local subscriptions and their encoding for other nodes.
    pub(crate) fn wanted(&self) -> (u64, Vec<u8>) {
        let number = *self.wishes.borrow();
        let mut all = BTreeMap::<(Vec<u8>, Option<Bytes>), u32>::new();
        let state = self.state.lock();
        for wish in state.topics.values().flatten().chain(&state.patterns) {
            let mut interest = Vec::new();
            wish.interest.write(&mut interest);
            *all.entry((interest, wish.group.clone())).or_default() += 1;
        }
        drop(state);
        let mut bytes = Vec::new();
        for ((interest, group), ears) in all {
            bytes.extend_from_slice(&interest);
            put(&mut bytes, u8::from(group.is_some()), &group.unwrap_or_default());
            put(&mut bytes, 0, &ears.to_be_bytes());
        }
        (number, bytes)
    }

    /// Records the subscription version that a node acknowledged; `None` removes the link.
    pub(crate) fn link(&self, node: NodeId, knows: Option<u64>) {
        {
            let mut state = self.state.lock();
            match knows {
                Some(number) => state.links.insert(node, number),
                None => state.links.remove(&node),
            };
        }
        self.told.send_modify(|told| *told += 1);
    }

    /// A silent node gets no messages of a group that has a member elsewhere: they would wait until it wakes.
    pub(crate) fn set_silent(&self, node: NodeId, is_silent: bool) {
        let silent = &mut self.state.lock().silent;
        if is_silent {
            silent.insert(node);
        } else {
            silent.remove(&node);
        }
    }

    pub(crate) fn feed(&self, id: u64) -> Option<Arc<Feed>> {
        self.state.lock().feeds.get(&id).cloned()
    }

    pub(crate) fn open_feed(&self, id: u64, feed: Arc<Feed>) {
        self.state.lock().feeds.insert(id, feed);
    }

    /// Replaces the subscriptions of the node that listens to a feed.
    pub(crate) fn report(&self, id: u64, feed: &Feed, subscriptions: Vec<Wanted>) {
        let mut state = self.state.lock();
        feed.want(subscriptions);
        state.current_feeds.extend(feed.listener.map(|node| (node, id)));
    }

    pub(crate) fn close_feed(&self, id: u64) {
        self.state.lock().feeds.remove(&id);
    }

    /// Returns the subscriber count of each topic and pattern across the cluster, without silent nodes. Sends no request,
    /// because other nodes report their changes.
    pub fn subscriptions(&self) -> HashMap<Interest, usize> {
        let (state, mut all) = (self.state.lock(), HashMap::new());
        for wish in state.topics.values().flatten().chain(&state.patterns) {
            *all.entry(wish.interest.clone()).or_default() += 1;
        }
        let feeds = state.feeds.iter().filter(|(id, feed)| state.is_counted(**id, feed));
        for Wanted { interest, ears, .. } in feeds.flat_map(|(_, feed)| feed.all_wanted()) {
            *all.entry(interest).or_default() += ears as usize;
        }
        all
    }

    /// Returns the local subscriber count of each topic, and the number of pattern subscriptions.
    pub fn topics(&self) -> (BTreeMap<Bytes, usize>, usize) {
        let state = self.state.lock();
        let topics = state.topics.iter().map(|(topic, wishes)| (topic.clone(), wishes.len()));
        (topics.collect(), state.patterns.len())
    }
}

impl State {
    /// Whether the subscribers behind a feed count: its node is not silent, and has not replaced it.
    fn is_counted(&self, id: u64, feed: &Feed) -> bool {
        feed.listener
            .is_none_or(|node| !self.silent.contains(&node) && self.current_feeds.get(&node) == Some(&id))
    }

    fn is_silent(&self, member: &Member) -> bool {
        let Member::Feed(id) = member else { return false };
        self.feeds.get(id).and_then(|feed| feed.listener).is_some_and(|node| self.silent.contains(&node))
    }

    /// Calls the closure for each subscription that matches a topic, with its subscriber's queue.
    fn each_wish(&self, topic: &Bytes, mut tell: impl FnMut(&Wish, &Arc<Queue>)) {
        let patterns = self.patterns.iter().filter(|wish| wish.interest.wants(topic));
        for wish in self.topics.get(topic).into_iter().flatten().chain(patterns) {
            if let Some(queue) = self.ears.get(&wish.ear) {
                tell(wish, queue);
            }
        }
    }

    fn drop_wishes(&mut self, is_over: impl Fn(&Wish) -> bool) {
        self.topics.retain(|_, wishes| {
            wishes.retain(|wish| !is_over(wish));
            !wishes.is_empty()
        });
        self.patterns.retain(|wish| !is_over(wish));
    }
}

impl Sent {
    fn of(message: &Message) -> Self {
        Self { message: message.clone(), ..Self::default() }
    }
}
