//! Wakes the subscriptions of one topic, so that thousands of them can share one watch.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The topics that subscriptions wait for.
#[derive(Debug, Default)]
pub(crate) struct TopicWakeups {
    senders: Mutex<BTreeMap<String, watch::Sender<()>>>,
}

/// One subscription's registration for a topic.
#[derive(Debug)]
pub(crate) struct TopicWakeup<'a> {
    signals: &'a TopicWakeups,
    topic: String,
    /// `None` only while it is dropped.
    receiver: Option<watch::Receiver<()>>,
}

impl TopicWakeups {
    pub(crate) fn subscribe(&self, topic: &str) -> TopicWakeup<'_> {
        let receiver = self.senders.lock().entry(topic.to_owned()).or_default().subscribe();
        TopicWakeup { signals: self, topic: topic.to_owned(), receiver: Some(receiver) }
    }

    pub(crate) fn wake(&self, topic: &str) {
        if let Some(sender) = self.senders.lock().get(topic) {
            sender.send_replace(());
        }
    }

    pub(crate) fn wake_all(&self) {
        self.senders.lock().values().for_each(|sender| sender.send_replace(()));
    }
}

impl TopicWakeup<'_> {
    /// Waits for a signal since the last call, or since the registration.
    pub(crate) async fn changed(&mut self) {
        if let Some(receiver) = &mut self.receiver {
            receiver.changed().await.expect("a sender stays while it has receivers");
        }
    }
}

impl Drop for TopicWakeup<'_> {
    fn drop(&mut self) {
        self.receiver = None;
        let mut senders = self.signals.senders.lock();
        if senders.get(&self.topic).is_some_and(watch::Sender::is_closed) {
            senders.remove(&self.topic);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    /// A signal wakes only its topic's subscriptions, and the last one to leave removes the topic.
    #[test]
    fn signals_reach_their_topic() {
        let signals = TopicWakeups::default();
        let (mut first, second, mut other) =
            (signals.subscribe("a"), signals.subscribe("a"), signals.subscribe("b"));
        drop(second);
        signals.wake("a");
        assert!(first.changed().now_or_never().is_some() && other.changed().now_or_never().is_none());
        drop((first, other));
        assert!(signals.senders.lock().is_empty());
    }
}
