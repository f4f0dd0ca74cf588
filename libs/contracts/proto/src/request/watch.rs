//! Watches: which keys a caller watches, and the changes that it receives.

use crate::{Error, Revision, ShardId, Version};
use bytes::Bytes;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Which keys a watch is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchTarget {
    /// This key.
    Key(Bytes),
    /// All keys with this prefix.
    Prefix(Bytes),
}

/// The keys to watch, and from where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// The keys.
    pub watched: WatchTarget,
    /// Whether the caller wants values. A change may have one all the same, if another watcher wants it.
    pub values: bool,
    /// The token of an earlier watch of the same keys; `None` for the changes from now on.
    pub token: Option<Bytes>,
    /// If set, the request is a long poll that waits this long for a change. The request's deadline then bounds only the
    /// start of the watch.
    pub wait: Option<Duration>,
}

/// The result of a long poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchLongPollResult {
    /// The changes of each shard in order; none if the wait has ended first.
    pub changes: Vec<Arc<KeyChange>>,
    /// See [`WatchNotification::Compacted`].
    pub compacted: bool,
    /// Where the next poll continues.
    pub token: String,
}

/// A change to a key, shared by all its watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The key's shard.
    pub shard: ShardId,
    /// The shard's revision after the change.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
    /// Whether it was removed.
    pub deleted: bool,
    /// The key's new version; `None` if it was deleted or a later change has replaced it.
    pub version: Option<Version>,
    /// The value at `version`, if values were requested.
    pub value: Option<Bytes>,
}

/// A notification from a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchNotification {
    /// Changes, at least one: those of each shard in order, without a gap.
    Changes(Vec<Arc<KeyChange>>),
    /// Nothing has changed up to the new token.
    Progress,
    /// Some changes were compacted away. The watch continues from the new token; read the keys again to recover.
    Compacted,
}

/// Reports whether a watch has had contact with up-to-date replicas of all its shards since a given instant.
pub type FreshnessCheck = Box<dyn Fn(Instant) -> bool + Send + Sync>;

/// An active watch. Dropping it ends the watch.
pub trait WatchStream: Send {
    /// Waits for the next notification. Cancel safe.
    ///
    /// # Errors
    /// The reason why the watch cannot continue.
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<WatchNotification, Error>> + Send + '_>>;

    /// The current position, from which a watch of the same keys can resume on any node.
    fn token(&self) -> String;

    /// The check that decides whether a long poll may send a keep-alive; without one, none is sent.
    fn freshness_check(&self) -> Option<FreshnessCheck> {
        None
    }
}

impl fmt::Debug for dyn WatchStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watch({})", self.token())
    }
}
