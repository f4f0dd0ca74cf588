//! The log's topics as this node knows them, so that publishing on a live topic needs no read.

use crate::current_mirror::PauseSafeMirror;
use client::{Client, Error};
use service_host::{Host, Problem};
use service_partitions::{Log, SPACE, TOPIC_KEY_PREFIX, Topic};
use service_recipes::MirrorCursor;
use service_wakeups::{Subscription, Waiters};
use std::sync::Arc;

/// A mirror of the log's list of topics.
#[derive(Debug)]
pub(crate) struct TopicCatalog {
    host: Host,
    mirror: PauseSafeMirror<Arc<Topic>>,
    signals: Waiters,
}

impl TopicCatalog {
    pub(crate) fn new(host: &Host) -> Self {
        let mirror = PauseSafeMirror::new(host, Log::decode_topic);
        Self { host: host.clone(), mirror, signals: Waiters::default() }
    }

    /// Keeps the catalog current. Once the log is `supported`, this creates its space: a mirror can only poll for a missing one, and
    /// would treat the first topic as live for that long.
    pub(crate) async fn follow(&self, supported: impl Future<Output = ()>) -> Error {
        tokio::select! {
            biased;
            () = supported => {}
            error = self.follow_with(self.host.client()) => return error,
        }
        self.follow_with(&self.host.space()).await
    }

    async fn follow_with(&self, client: &Client) -> Error {
        let (client, mirror) = (client.space(SPACE), self.mirror.possibly_stale());
        let (mut changes, mut cursor) = (mirror.changes(), MirrorCursor::default());
        let wake_subscriptions = async {
            let mut had_topics = true;
            while changes.changed().await.is_ok() {
                let mut has_topics = true;
                match mirror.changed_keys(&mut cursor) {
                    Some(keys) => keys.iter().for_each(|key| {
                        self.signals.wake(&key[TOPIC_KEY_PREFIX.len()..]);
                    }),
                    None => {
                        // Each poll for a missing space counts as a new listing.
                        has_topics = false;
                        mirror.each(TOPIC_KEY_PREFIX, |_, _| has_topics = true);
                        if had_topics || has_topics {
                            self.signals.wake_all();
                        }
                    }
                }
                had_topics = has_topics;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            error = self.mirror.follow(&client, TOPIC_KEY_PREFIX) => error,
            never = wake_subscriptions => never,
        }
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Arc<Topic>>, Problem> {
        Ok(self.mirror.current().await?.get(&topic_key(name)))
    }

    /// As [`get`](Self::get), also just after a pause. The topic's [signal](Self::subscribe) follows if the answer was wrong.
    pub(crate) fn get_possibly_stale(&self, name: &str) -> Option<Arc<Topic>> {
        self.mirror.possibly_stale().get(&topic_key(name))
    }

    /// Signals when a topic of this name is created, changed or deleted.
    pub(crate) fn subscribe(&self, name: &str) -> Subscription {
        self.signals.subscribe(name.as_bytes())
    }
}

pub(crate) fn topic_key(name: &str) -> String {
    [TOPIC_KEY_PREFIX, name].concat()
}
