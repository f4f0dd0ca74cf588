//! Watches: which keys a caller watches, and the changes that it receives.

use crate::{Error, Revision, ShardId, Version};
use bytes::Bytes;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Which keys a watch is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Watched {
    /// This key.
    Key(Bytes),
    /// All keys that begin so.
    Prefix(Bytes),
}

/// The keys to watch, and from where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    /// The keys.
    pub watched: Watched,
    /// Whether the caller wants values. A change may have one all the same, if another watcher wants it.
    pub values: bool,
    /// The token of an earlier watch of the same keys; `None` for the changes from now on.
    pub token: Option<Bytes>,
    /// Makes it a long poll, which waits so long for a change. The request's deadline then bounds only the start of the watch.
    pub wait: Option<Duration>,
}

/// The result of a long poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The changes of each shard in order; none if the wait has ended first.
    pub changes: Vec<Arc<KeyChange>>,
    /// See [`Told::Compacted`].
    pub compacted: bool,
    /// Where the next poll continues.
    pub token: String,
}

/// A change of a key. All who watch it share it.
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
    /// The version that it has got; `None` where it was removed, and where a later change has replaced it since.
    pub version: Option<Version>,
    /// The value that goes with `version`, where values are told.
    pub value: Option<Bytes>,
}

/// What a watch tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// Changes, at least one: those of each shard in order, without a gap.
    Changes(Vec<Arc<KeyChange>>),
    /// Nothing has changed up to the new token.
    Progress,
    /// Some changes are forgotten. The watch goes on from the new token: what the keys are at then or later makes up for it.
    Compacted,
}

/// Says whether a watch has been in touch with up-to-date replicas of all its shards since an instant.
pub type FreshnessCheck = Box<dyn Fn(Instant) -> bool + Send + Sync>;

/// A watch under way; it ends when it is dropped.
pub trait Watch: Send {
    /// What comes next. May be dropped at any time: nothing is lost.
    ///
    /// # Errors
    /// Why the watch may not go on.
    fn next(&mut self) -> Pin<Box<dyn Future<Output = Result<Told, Error>> + Send + '_>>;

    /// Where it stands: another watch of the same keys goes on from here, at any node.
    fn token(&self) -> String;

    /// What decides whether a long poll may send a keep-alive; without it none is sent.
    fn freshness_check(&self) -> Option<FreshnessCheck> {
        None
    }
}

impl fmt::Debug for dyn Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watch({})", self.token())
    }
}
