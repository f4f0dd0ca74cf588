//! What a batch carries on its way to a replica, and what comes back.

use crate::encoded::Encoded;
use crate::machine::Author;
use crate::service::ReadAfterWrite;
use proto::{Consistency, Error, Item, SpaceId};
use std::time::Duration;
use tokio::time::Instant;

/// The most items that one message between nodes carries; a larger batch travels in several.
pub(crate) const ITEMS_MAX: usize = 2_048;

/// The room that a message between nodes keeps for all but keys and values: its items' stamps and counters,
/// or their answers' errors, 512 bytes each.
pub(crate) const FRAME_ROOM: usize = ITEMS_MAX * 512;

/// What a batch came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Routed {
    /// One for each item.
    pub(crate) answers: Vec<Encoded>,
    /// The largest lag of a replica that answered a stale read.
    pub(crate) lag: Duration,
}

impl Routed {
    pub(crate) fn refused<'a>(items: &[&Item<'a>], error: impl Fn(&Item<'a>) -> Error) -> Self {
        Self {
            answers: items.iter().map(|item| Encoded::refused(error(item))).collect(),
            lag: Duration::ZERO,
        }
    }
}

/// Where a batch may go, and until when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestOptions<'a> {
    pub(crate) deadline: Instant,
    pub(crate) consistency: Consistency,
    pub(crate) request_id: u128,
    /// The space of all keys.
    pub(crate) space: SpaceId,
    /// Whether another node may be asked.
    pub(crate) forward: bool,
    /// The writes that stale reads must see.
    pub(crate) after: Option<&'a ReadAfterWrite>,
    /// Who sent the writes, where they change an audited space. The router sets it.
    pub(crate) author: Option<&'a Author>,
}

impl RequestOptions<'_> {
    /// The same for another node, which knows nothing of the writes that reads must see, unless it answers as the leader.
    pub(crate) fn for_leader(self) -> Self {
        match self.after {
            Some(_) => Self { consistency: Consistency::Linearizable, after: None, ..self },
            None => self,
        }
    }

    pub(crate) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}
