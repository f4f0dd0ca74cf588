//! What a restore tells pub/sub: the time that must not age messages, and the streams that it has brought.

use crate::legacy_streams::RestoredStreams;
use crate::retention::pause_record;
use futures_util::future::BoxFuture;
use proto::{Code, Error, IntoError};
use service_host::{RestorePlan, RestorePreview, RestoreTarget};
use service_partitions::{SPACE as LOG_SPACE, TOPIC_KEY_PREFIX};
use service_recipes::missing_space_as_empty;

/// The most keys in one write.
const BATCH_KEYS: usize = 256;

/// The plan for the service's space.
pub(crate) struct PubSubRestorePlan {
    space: &'static str,
    has_keys: bool,
    streams: RestoredStreams,
}

impl PubSubRestorePlan {
    pub(crate) fn new(space: &'static str) -> Self {
        Self { space, has_keys: false, streams: RestoredStreams::default() }
    }
}

impl RestorePlan for PubSubRestorePlan {
    fn covers(&self, space: &str) -> bool {
        space == self.space
    }

    fn partial_restore_warning(
        &self,
        has: &dyn Fn(&str) -> bool,
        writes: &dyn Fn(&str) -> bool,
    ) -> Option<&'static str> {
        match (writes(LOG_SPACE), writes(self.space)) {
            _ if !has(LOG_SPACE) || !has(self.space) => None,
            (true, false) => Some(
                "the settings and positions of persistent pub/sub topics are not included: restore --space pubsub afterwards",
            ),
            (false, true) => Some(
                "pub/sub forgets the settings and positions of persistent topics that the cluster lacks: restore --space \
                 flotilla-log before or with --space pubsub",
            ),
            (true, true) | (false, false) => None,
        }
    }

    fn collect(&mut self, space: &str, is_restored: bool, key: &[u8], value: &[u8]) {
        if is_restored && self.covers(space) {
            self.has_keys |= !key.starts_with(b"tasks/");
            self.streams.add(key, value);
        }
    }

    fn prepare<'a>(&'a mut self, client: &'a client::Client) -> BoxFuture<'a, Result<RestorePreview, Error>> {
        Box::pin(async move {
            let (log, mut preview) = (client.space(LOG_SPACE), RestorePreview::default());
            for topic in self.streams.topics() {
                let found = missing_space_as_empty(log.get([TOPIC_KEY_PREFIX, topic].concat()).await);
                if found.map_err(IntoError::into_error)?.is_some() {
                    preview.warnings.push(format!(
                        "the cluster already has the topic {}: the backup's messages are kept, and appear once that topic is deleted",
                        topic.escape_debug()
                    ));
                }
            }
            Ok(preview)
        })
    }

    fn merge<'a>(&'a self, target: &'a RestoreTarget) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let gap = &target.gap.cluster_ms;
            let pause = (self.has_keys && !gap.is_empty()).then(|| pause_record(gap));
            let marks = self.streams.marker_keys().map(|key| (key, String::new()));
            for records in Vec::from_iter(pause.into_iter().chain(marks)).chunks(BATCH_KEYS) {
                let puts = target.client.space(self.space).transaction();
                let puts = records.iter().fold(puts, |all, (key, value)| all.put(key, value));
                if !target.fenced(puts).commit().await.map_err(IntoError::into_error)?.held {
                    return Err(Error::new(Code::Unavailable, "another command has taken over the restore"));
                }
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a restore that separates pub/sub from its log is warned, and it is told what to restore.
    #[test]
    fn pubsub_belongs_with_the_log() {
        let plan = PubSubRestorePlan::new("pubsub");
        let warning =
            |writes: &[&str]| plan.partial_restore_warning(&|_| true, &|space| writes.contains(&space));
        assert!(warning(&[LOG_SPACE]).unwrap().contains("--space pubsub afterwards"));
        assert!(warning(&["pubsub"]).unwrap().contains("--space flotilla-log before"));
        assert_eq!((warning(&["pubsub", LOG_SPACE]), warning(&[])), (None, None));
        assert_eq!(
            plan.partial_restore_warning(&|space| space == "pubsub", &|space| space == "pubsub"),
            None
        );
    }
}
