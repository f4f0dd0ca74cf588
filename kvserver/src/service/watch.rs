//! Watches, as the front end asks for them.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::{Error, Revision, ShardId, Version};
use std::sync::Arc;
use tokio::time::Instant;

/// Which keys a watch is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Watched {
    /// This key.
    Key(Bytes),
    /// All keys that begin so.
    Prefix(Bytes),
}

/// What a caller wants to be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted<'a> {
    /// Of which keys.
    pub watched: Watched,
    /// Whether values are told as well.
    pub values: bool,
    /// Where an earlier watch of the same keys stood; `None` for what changes from now on.
    pub token: Option<&'a [u8]>,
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
    fn next(&mut self) -> BoxFuture<'_, Result<Told, Error>>;

    /// Where it stands: another watch of the same keys goes on from here, at any node.
    fn token(&self) -> String;

    /// What decides whether a long poll may send a keep-alive; without it none is sent.
    fn freshness_check(&self) -> Option<FreshnessCheck> {
        None
    }
}
