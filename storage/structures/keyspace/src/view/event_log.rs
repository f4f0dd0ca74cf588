//! The keyspace events and the changes of heads that a view has collected.

use crate::events::KeyEvent;
use crate::head::KeyHeadRecord;
use crate::read_cache::StoreKey;
use bytes::Bytes;

/// What a command has done to a key.
pub(crate) struct KeyChange {
    pub(crate) db: u16,
    pub(crate) key: Bytes,
    /// Also `None` if the key was overwritten without being read.
    pub(crate) before: Option<KeyHeadRecord>,
    pub(crate) after: Option<KeyHeadRecord>,
}

#[derive(Default)]
pub(super) struct EventLog {
    /// Each with the length of the undo log at its time, which never decreases along the list.
    pub(super) events: Vec<(usize, KeyEvent)>,
    /// The heads that the current command has written, each with its previous value.
    pub(super) written_heads: Vec<(StoreKey, Option<Bytes>)>,
}

impl EventLog {
    pub(super) fn into_events(self) -> Vec<KeyEvent> {
        self.events.into_iter().map(|(_, event)| event).collect()
    }
}
