//! A node's cache of a room's recent events, shared by the room's local members.

use crate::event::RoomEvent;
use parking_lot::Mutex;
use service_bus::SubscriptionPermit;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;

/// The most bytes of cached events. A client that is further behind reads from the cluster.
pub(crate) const CACHED_BYTES_MAX: usize = 48 << 10;

/// A room's recent events.
#[derive(Debug)]
pub(crate) struct RoomEventCache {
    pub(crate) room: String,
    events: Mutex<VecDeque<Arc<RoomEvent>>>,
    /// The number of the last event; `None` until it is known.
    watch_last_number: watch::Sender<Option<u64>>,
    _permit: SubscriptionPermit,
}

impl RoomEventCache {
    pub(crate) fn new(room: &str, permit: SubscriptionPermit) -> Self {
        Self {
            room: room.to_owned(),
            events: Mutex::default(),
            watch_last_number: watch::Sender::new(None),
            _permit: permit,
        }
    }

    pub(crate) fn watch_last_number(&self) -> watch::Receiver<Option<u64>> {
        self.watch_last_number.subscribe()
    }

    /// The event after a number, if it is cached.
    pub(crate) fn event_after(&self, number: u64) -> Option<Arc<RoomEvent>> {
        let events = self.events.lock();
        let index = number.checked_add(1)?.checked_sub(events.front()?.number)?;
        events.get(usize::try_from(index).ok()?).cloned()
    }

    /// Appends new events. `last` is the number of the room's last event, even if there are no new ones.
    pub(crate) fn append_events(&self, new: Vec<RoomEvent>, last: u64) {
        {
            let mut events = self.events.lock();
            events.extend(new.into_iter().map(Arc::new));
            let mut bytes: usize = events.iter().map(|event| event.memory_bytes()).sum();
            while let Some(oldest) = events.pop_front_if(|_| bytes > CACHED_BYTES_MAX) {
                bytes -= oldest.memory_bytes();
            }
        }
        self.watch_last_number.send_replace(Some(last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_bus::SubscriptionQuota;
    use service_host::Right;

    /// The cache keeps the latest events that fit, and never skips one.
    #[test]
    fn the_cache_is_bounded_in_bytes() {
        let cache = RoomEventCache::new("a", SubscriptionQuota::default().admit(Right::Write, 0, 0).unwrap());
        let event = |number| RoomEvent { number, text: Some("a".repeat(4_000)), ..RoomEvent::default() };
        cache.append_events((1..=50).map(event).collect(), 50);
        let next =
            [39, 40, 49, 50, u64::MAX].map(|number| cache.event_after(number).map(|event| event.number));
        assert_eq!(next, [None, Some(41), Some(50), None, None]);
    }
}
