//! A subscriber's handle to the bus.

use crate::bus::Bus;
use crate::queue::{QueueLimits, QueuedMessage, SharedQueueByteBudget, SubscriberEvent, SubscriberQueue};
use crate::topic_filter::TopicFilter;
use bytes::Bytes;
use service_host::TopicScope;
use std::fmt;
use std::sync::Arc;

/// Receives messages from the bus; created by [`Bus::listen`]. Dropping it cancels its subscriptions.
pub struct Subscriber {
    pub(crate) id: u64,
    pub(crate) bus: Arc<Bus>,
    pub(crate) queue: Arc<SubscriberQueue>,
}

impl Bus {
    /// Creates a subscriber without subscriptions.
    pub fn listen(self: &Arc<Self>, bounds: QueueLimits) -> Subscriber {
        self.listen_with_budget(bounds, Arc::new(SharedQueueByteBudget::new(usize::MAX)))
    }

    /// Like [`listen`](Self::listen), with a queue that also counts against `budget`.
    pub fn listen_with_budget(
        self: &Arc<Self>,
        bounds: QueueLimits,
        budget: Arc<SharedQueueByteBudget>,
    ) -> Subscriber {
        let queue = Arc::new(SubscriberQueue::new(bounds, budget, &self.backlog));
        Subscriber { id: self.add_subscriber(queue.clone()), bus: self.clone(), queue }
    }
}

impl Subscriber {
    /// Makes its patterns match only topics within `scope`. Other nodes do not know the scope, so the pattern of a group's member
    /// must lie within it.
    pub fn limit_patterns_to(&self, scope: TopicScope) {
        *self.queue.scope.lock() = scope;
    }

    /// Adds a subscription. Once this returns, the subscriber receives matching messages published at any reachable node.
    pub async fn want(&self, interest: TopicFilter) {
        self.bus.add_subscription((self.id, &self.queue), interest, None).await;
    }

    /// Subscribes as a member of a consumer group: each message goes to only one member, at any node.
    pub async fn want_with(&self, interest: TopicFilter, group: Bytes) {
        self.bus.add_subscription((self.id, &self.queue), interest, Some(group)).await;
    }

    /// Cancels a subscription.
    pub fn leave(&self, interest: &TopicFilter) {
        self.bus.remove_subscription(self.id, interest);
    }

    /// Waits for the next message; `None` once the subscriber is disconnected for being too slow. Cancel-safe.
    pub async fn next(&self) -> Option<SubscriberEvent> {
        loop {
            match self.queue.pop() {
                Ok(Some(event)) => return Some(event),
                Ok(None) => self.queue.ready.notified().await,
                Err(()) => return None,
            }
        }
    }

    /// Waits until [`next`](Self::next) would return at once, and leaves the message in the queue.
    pub async fn wait_readable(&self) {
        while self.queue.is_idle() {
            self.queue.ready.notified().await;
        }
    }

    /// How many messages are queued.
    pub fn queued_count(&self) -> usize {
        self.queue.len()
    }

    /// Returns the next message if one is queued.
    pub fn try_next(&self) -> Option<SubscriberEvent> {
        self.queue.pop().ok().flatten()
    }

    /// Takes queued messages until they reach about `bytes_max`, at less cost than one by one. `None` if messages were lost or the
    /// subscriber is disconnected; [`next`](Self::next) tells which.
    pub fn try_next_batch(&self, bytes_max: usize) -> Option<Vec<QueuedMessage>> {
        self.queue.pop_batch(bytes_max)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.bus.remove_subscriber(self.id);
    }
}

impl fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "subscriber {}", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feed::{OutboundPeerFeed, RemoteSubscription};
    use crate::message::Message;
    use client::NodeId;
    use futures_util::FutureExt;

    fn message(topic: &'static str) -> Message {
        Message { topic: Bytes::from_static(topic.as_bytes()), ..Message::default() }
    }

    /// A subscription waits for another node only until that counts as silent.
    #[tokio::test(start_paused = true)]
    async fn a_silent_node_delays_no_subscription() {
        let bus = Arc::new(Bus::default());
        bus.set_acked_version(NodeId(2), Some(0));
        let subscriber = bus.listen(QueueLimits::default());
        let mut subscribing = std::pin::pin!(subscriber.want(TopicFilter::Topic("a".into())));
        assert!(subscribing.as_mut().now_or_never().is_none());
        bus.set_silent(NodeId(2), true);
        assert!(subscribing.now_or_never().is_some());
    }

    /// A group's messages go to members at nodes that respond; a silent node gets them only if it has the last member.
    #[tokio::test]
    async fn a_group_passes_over_a_silent_node() {
        let (bus, interest) = (Arc::new(Bus::default()), TopicFilter::Topic("a".into()));
        let feed = Arc::new(OutboundPeerFeed::new(Some(NodeId(2)), &bus.backlog));
        feed.set_subscriptions(vec![RemoteSubscription {
            interest: interest.clone(),
            group: Some("g".into()),
            subscribers: 9,
        }]);
        bus.open_feed(1, feed);
        bus.set_silent(NodeId(2), true);
        assert_eq!(bus.say(message("a")), 1);
        let ear = bus.listen(QueueLimits::default());
        ear.want_with(interest, "g".into()).await;
        let is_received_here = |_| bus.say(message("a")) == 1 && ear.try_next().is_some();
        assert!((0..50).all(is_received_here));
        bus.set_silent(NodeId(2), false);
        assert!(!(0..50).all(is_received_here));
    }

    /// Another node's subscribers count once, though its earlier feed is still open, and not at all while it is silent.
    #[test]
    fn remote_subscribers_count_once() {
        let (bus, interest) = (Bus::default(), TopicFilter::Topic("a".into()));
        for (id, ears) in [(1, 5), (2, 3)] {
            let feed = Arc::new(OutboundPeerFeed::new(Some(NodeId(2)), &bus.backlog));
            bus.open_feed(id, feed.clone());
            bus.set_feed_subscriptions(
                id,
                &feed,
                vec![RemoteSubscription { interest: interest.clone(), group: None, subscribers: ears }],
            );
        }
        for (is_silent, count) in [(false, 3), (true, 0)] {
            bus.set_silent(NodeId(2), is_silent);
            assert_eq!(bus.subscriber_counts().get(&interest).copied().unwrap_or_default(), count);
            assert_eq!((bus.say(message("a")), bus.receiver_count(&"a".into())), (count, count));
        }
    }

    /// Each subscriber receives the messages that match, and each group receives one copy.
    #[tokio::test]
    async fn messages_reach_subscribers_and_groups() {
        let bus = Arc::new(Bus::default());
        let ears: Vec<Subscriber> = (0..4).map(|_| bus.listen(QueueLimits::default())).collect();
        let (one, all) = (TopicFilter::Topic("a.b".into()), TopicFilter::Words("a.>".into()));
        ears[0].want(one.clone()).await;
        ears[0].want(one.clone()).await;
        ears[1].want(all.clone()).await;
        ears[2].want_with(one.clone(), "g".into()).await;
        ears[3].want_with(all, "g".into()).await;
        assert_eq!(bus.say(message("a.b")), 3);
        assert_eq!(bus.say(message("b")), 0);
        assert_eq!(
            ears[0].next().await,
            Some(SubscriberEvent::Message(one.clone(), Arc::new(message("a.b"))))
        );
        assert!(ears[0].try_next().is_none() && ears[1].try_next().is_some());
        assert!(ears[2].try_next().is_some() != ears[3].try_next().is_some());
        ears[0].leave(&one);
        drop(ears);
        assert_eq!(bus.say(message("a.b")), 0);
        assert!(bus.topics().0.is_empty());
    }
}
