//! What happens in a room, as a node hears it: once for all who are in the room here.

use crate::event::Event;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;

/// So many events are remembered: who is further behind reads them from the cluster.
const REMEMBERED: usize = 500;

/// See the module.
#[derive(Debug)]
pub(crate) struct Feed {
    pub(crate) room: String,
    events: Mutex<VecDeque<Arc<Event>>>,
    /// The number of the last event; `None` until it is known.
    last: watch::Sender<Option<u64>>,
}

impl Feed {
    pub(crate) fn new(room: &str) -> Self {
        Self { room: room.to_owned(), events: Mutex::default(), last: watch::Sender::new(None) }
    }

    pub(crate) fn last(&self) -> watch::Receiver<Option<u64>> {
        self.last.subscribe()
    }

    /// The events after a number; `None` where they are not remembered.
    pub(crate) fn after(&self, number: u64) -> Option<Vec<Arc<Event>>> {
        let events = self.events.lock();
        let first = events.front()?.number;
        (first <= number + 1).then(|| events.iter().filter(|event| event.number > number).cloned().collect())
    }

    /// Adds what has happened since; `last` is the number of the last event in any case.
    pub(crate) fn add(&self, new: Vec<Event>, last: u64) {
        {
            let mut events = self.events.lock();
            events.extend(new.into_iter().map(Arc::new));
            let surplus = events.len().saturating_sub(REMEMBERED);
            events.drain(..surplus);
        }
        self.last.send_replace(Some(last));
    }
}
