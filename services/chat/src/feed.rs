//! A node's cache of a room's recent events, shared by the room's local members.

use crate::event::RoomEvent;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;

/// The number of cached events. A client that is further behind reads from the cluster.
const CACHED_EVENTS_MAX: usize = 500;

/// A room's recent events.
#[derive(Debug)]
pub(crate) struct RoomEventCache {
    pub(crate) room: String,
    events: Mutex<VecDeque<Arc<RoomEvent>>>,
    /// The number of the last event; `None` until it is known.
    watch_last_number: watch::Sender<Option<u64>>,
}

impl RoomEventCache {
    pub(crate) fn new(room: &str) -> Self {
        Self { room: room.to_owned(), events: Mutex::default(), watch_last_number: watch::Sender::new(None) }
    }

    pub(crate) fn watch_last_number(&self) -> watch::Receiver<Option<u64>> {
        self.watch_last_number.subscribe()
    }

    /// The events after a number; `None` if they are not cached.
    pub(crate) fn events_after(&self, number: u64) -> Option<Vec<Arc<RoomEvent>>> {
        let events = self.events.lock();
        let first = events.front()?.number;
        (first <= number + 1).then(|| events.iter().filter(|event| event.number > number).cloned().collect())
    }

    /// Appends new events. `last` is the number of the room's last event, even if there are no new ones.
    pub(crate) fn append_events(&self, new: Vec<RoomEvent>, last: u64) {
        {
            let mut events = self.events.lock();
            events.extend(new.into_iter().map(Arc::new));
            let surplus = events.len().saturating_sub(CACHED_EVENTS_MAX);
            events.drain(..surplus);
        }
        self.watch_last_number.send_replace(Some(last));
    }
}
