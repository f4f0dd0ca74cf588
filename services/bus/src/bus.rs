//! Who wants what, at this node and at others.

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

/// How long other nodes may take to hear of a new wish. Who does not answer by then is cut off, and its messages would not arrive either.
const PATIENCE: Duration = Duration::from_millis(1_500);

/// The live messages of a node.
#[derive(Debug, Default)]
pub struct Bus {
    last_ear: AtomicU64,
    state: Mutex<State>,
    /// The number of the last change of what is wanted.
    pub(crate) wishes: watch::Sender<u64>,
    /// Rises whenever another node has heard of a wish, or cannot.
    told: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    ears: HashMap<u64, Arc<Queue>>,
    /// Wishes for one topic, by the topic.
    topics: HashMap<Bytes, Vec<Wish>>,
    patterns: Vec<Wish>,
    pub(crate) feeds: HashMap<u64, Arc<Feed>>,
    /// The nodes that are listened to, and the last wish that each has heard of.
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

/// Somebody who may get what is for one of a group.
enum Member {
    Ear(Arc<Queue>, Interest),
    Feed(u64),
}

impl Bus {
    /// The one of this node: all of its services share it.
    pub fn of(host: &Host) -> Arc<Self> {
        host.shared()
    }

    /// Adds somebody who listens; their number.
    pub(crate) fn add(&self, queue: Arc<Queue>) -> u64 {
        let id = self.last_ear.fetch_add(1, Relaxed);
        self.state.lock().ears.insert(id, queue);
        id
    }

    /// Says something to all who want to hear it; how many that are, as far as this node knows.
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

    /// Hands on what another node has sent.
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

    /// Tells all who listen here that they have missed something.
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
            tracing::debug!("another node does not hear what is wanted here");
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

    /// All that is wanted here, for other nodes, and the number of the last change in it.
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

    /// A link to a node has heard of all wishes up to a number; `None` where it is no more.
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

    /// The topics and patterns that have subscribers at any node, with their number. It asks no other node, for they report their
    /// changes, and leaves silent nodes out.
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

    /// The topics that somebody here listens to, with how many do; and the number of patterns.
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

    /// Has `tell` see each wish for a topic, with the queue of who has it.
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
