//! One connection's subscriptions, independent of its protocol.

use crate::ack::acknowledge;
use crate::address::TopicAddress;
use crate::delivery::SubscriptionEvent;
use crate::outbox::SubscriberOutbox;
use crate::request::SubscribeRequest;
use crate::subscription::Subscription;
use crate::topics::TopicBroker;
use service_host::{Caller, Problem};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

/// The most subscriptions of a connection.
const SUBSCRIPTIONS_MAX: usize = 10_000;

/// A connection's subscriptions and their queued events.
pub(crate) struct PubSubSession {
    pub(crate) topics: Arc<TopicBroker>,
    pub(crate) caller: Caller,
    subscriptions: BTreeMap<String, (SubscribeRequest, TopicAddress, AbortHandle)>,
    outbox: Arc<SubscriberOutbox>,
    events: mpsc::Receiver<SubscriptionEvent>,
}

impl PubSubSession {
    pub(crate) fn new(topics: Arc<TopicBroker>, caller: Caller) -> Self {
        let (outbox, receiver) = SubscriberOutbox::new();
        Self { topics, caller, subscriptions: BTreeMap::new(), outbox, events: receiver }
    }

    /// Subscribes; messages published after this returns are delivered.
    pub(crate) async fn subscribe(&mut self, wanted: SubscribeRequest) -> Result<(), Problem> {
        let address = wanted.validate(&self.caller)?;
        self.unsubscribe(&wanted.name);
        if self.subscriptions.len() >= SUBSCRIPTIONS_MAX {
            return Err(Problem::bad_request(format!(
                "a connection has at most {SUBSCRIPTIONS_MAX} subscriptions"
            )));
        }
        let (ready, is_ready) = oneshot::channel();
        let (name, topics, outbox) = (wanted.name.clone(), self.topics.clone(), self.outbox.clone());
        let subscription = Subscription { topics, wanted: wanted.clone(), address: address.clone(), outbox };
        let following = tokio::spawn(subscription.run(ready));
        self.subscriptions.insert(name.clone(), (wanted, address, following.abort_handle()));
        // This also returns if the task ended immediately.
        is_ready.await.unwrap_or(Ok(())).inspect_err(|_| {
            self.subscriptions.remove(&name);
        })
    }

    /// Cancels a subscription; returns whether it existed.
    pub(crate) fn unsubscribe(&mut self, name: &str) -> bool {
        let ended = self.subscriptions.remove(name).map(|(.., following)| following.abort());
        ended.is_some()
    }

    pub(crate) async fn acknowledge(&self, name: &str, number: u64) -> Result<(), Problem> {
        match self.subscriptions.get(name) {
            Some((wanted, address, _)) => acknowledge(&self.topics.store, address, wanted, number).await,
            None => Err(Problem::bad_request(format!("there is no subscription to {name}"))),
        }
    }

    /// The next message of any subscription.
    pub(crate) async fn next_event(&mut self) -> SubscriptionEvent {
        match self.events.recv().await {
            Some(event) => event,
            // Unreachable, because the session holds a sender.
            None => std::future::pending().await,
        }
    }
}

impl Drop for PubSubSession {
    fn drop(&mut self) {
        self.subscriptions.values().for_each(|(.., following)| following.abort());
    }
}
