//! A node's cache of a room's recent events, shared by the room's local members.

use crate::event::RoomEvent;
use parking_lot::Mutex;
use serde_json::json;
use service_bus_engine::{SubscriptionPermit, SubscriptionQuota};
use service_host::Right;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use tokio::sync::{OnceCell, watch};

/// The most bytes of cached events. A client that is further behind reads from the cluster.
const CACHED_BYTES_MAX: usize = 48 << 10;

/// What a room's own permit covers of that: enough for the longest event.
pub(crate) const CACHED_BYTES_MIN: usize = 6 << 10;

/// Older events, which the first session that needs them reads from the cluster.
type HistoryPage = OnceCell<Vec<Arc<RoomEvent>>>;

/// The number before a page's first event, and that of the room's last event.
type PageKey = (u64, Option<u64>);

/// How often a restore has shortened a room's log, and the last event that the latest has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogRewind {
    count: u64,
    pub(crate) last_number: u64,
}

/// A room's recent events.
#[derive(Debug)]
pub(crate) struct RoomEventCache {
    pub(crate) room: String,
    events: Mutex<VecDeque<Arc<RoomEvent>>>,
    /// The number of the last event; `None` until it is known.
    watch_last_number: watch::Sender<Option<u64>>,
    last_rewind: Mutex<LogRewind>,
    /// The pages that sessions are reading or sending.
    pages: Mutex<BTreeMap<PageKey, Weak<HistoryPage>>>,
    /// The members as a JSON array, and the count of presence changes that they include.
    members: Mutex<(Option<u64>, Arc<str>)>,
    _permit: SubscriptionPermit,
    /// Covers the events beyond [`CACHED_BYTES_MIN`].
    growth: Mutex<Option<SubscriptionPermit>>,
}

impl RoomEventCache {
    pub(crate) fn new(room: &str, permit: SubscriptionPermit) -> Self {
        Self {
            room: room.to_owned(),
            events: Mutex::default(),
            watch_last_number: watch::Sender::new(None),
            last_rewind: Mutex::default(),
            pages: Mutex::default(),
            members: Mutex::default(),
            _permit: permit,
            growth: Mutex::default(),
        }
    }

    pub(crate) fn watch_last_number(&self) -> watch::Receiver<Option<u64>> {
        self.watch_last_number.subscribe()
    }

    /// The members after so many `changes` of presence, as a JSON array. Only the first session that asks calls `list`, and all
    /// share the result.
    pub(crate) fn members_after(&self, changes: u64, list: impl FnOnce() -> BTreeSet<String>) -> Arc<str> {
        let mut members = self.members.lock();
        if members.0 < Some(changes) {
            let people = json!(list()).to_string();
            members.0 = Some(changes);
            if *members.1 != *people {
                members.1 = people.into();
            }
        }
        members.1.clone()
    }

    /// The event after a number, if it is cached.
    pub(crate) fn event_after(&self, number: u64) -> Option<Arc<RoomEvent>> {
        let events = self.events.lock();
        let index = number.checked_add(1)?.checked_sub(events.front()?.number)?;
        events.get(usize::try_from(index).ok()?).cloned()
    }

    /// The page after a number. Sessions share it while one holds it, but not across a new event, which may change its texts.
    pub(crate) fn page_after(&self, number: u64) -> Arc<HistoryPage> {
        let key = (number, *self.watch_last_number.borrow());
        let mut pages = self.pages.lock();
        if let Some(page) = pages.get(&key).and_then(Weak::upgrade) {
            return page;
        }
        pages.retain(|_, page| page.strong_count() > 0);
        let page = Arc::new(HistoryPage::new());
        pages.insert(key, Arc::downgrade(&page));
        page
    }

    pub(crate) fn last_rewind(&self) -> LogRewind {
        *self.last_rewind.lock()
    }

    /// Forgets all events, because a restore has removed those after `last_number`. New ones reuse their numbers.
    pub(crate) fn rewind(&self, last_number: u64) {
        self.events.lock().clear();
        self.pages.lock().clear();
        let count = self.last_rewind().count + 1;
        self.watch_last_number.send_modify(|last| {
            (*last, *self.last_rewind.lock()) = (Some(last_number), LogRewind { count, last_number });
        });
    }

    /// Appends new events. `last` is the number of the room's last event, even if there are no new ones.
    pub(crate) fn append_events(&self, new: Vec<RoomEvent>, last: u64, quota: &SubscriptionQuota) {
        {
            let mut events = self.events.lock();
            events.extend(new.into_iter().map(Arc::new));
            let mut bytes: usize = events.iter().map(|event| event.memory_bytes()).sum();
            let mut growth = self.growth.lock();
            *growth = None;
            // As readers, caches leave half of the room to further rooms and users.
            let more = bytes.min(CACHED_BYTES_MAX).checked_sub(CACHED_BYTES_MIN);
            *growth = more.and_then(|more| quota.admit(Right::Read, 0, more).ok());
            let bytes_max = if growth.is_some() { CACHED_BYTES_MAX } else { CACHED_BYTES_MIN };
            while let Some(oldest) = events.pop_front_if(|_| bytes > bytes_max) {
                bytes -= oldest.memory_bytes();
            }
        }
        self.watch_last_number.send_replace(Some(last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cache keeps the latest events that fit, and never skips one. It shrinks when the node is short of room.
    #[test]
    fn the_cache_is_bounded_in_bytes() {
        let quota = SubscriptionQuota::default();
        let cache = RoomEventCache::new("a", quota.admit(Right::Write, 0, 0).unwrap());
        let event = |number| RoomEvent { number, text: Some("a".repeat(4_000)), ..RoomEvent::default() };
        cache.append_events((1..=50).map(event).collect(), 50, &quota);
        let next =
            [39, 40, 49, 50, u64::MAX].map(|number| cache.event_after(number).map(|event| event.number));
        assert_eq!(next, [None, Some(41), Some(50), None, None]);
        let _others = quota.admit(Right::Write, 9 << 20, 0).unwrap();
        cache.append_events(vec![event(51)], 51, &quota);
        assert!(cache.event_after(49).is_none() && cache.event_after(50).is_some());
    }

    /// After a restore, a reused number stands for the new event.
    #[test]
    fn a_rewind_forgets_undone_events() {
        let quota = SubscriptionQuota::default();
        let cache = RoomEventCache::new("a", quota.admit(Right::Write, 0, 0).unwrap());
        let event = |number, time| RoomEvent { number, time, ..RoomEvent::default() };
        cache.append_events(vec![event(1, 10), event(2, 20)], 2, &quota);
        cache.rewind(0);
        cache.append_events(vec![event(1, 30)], 1, &quota);
        assert_eq!([0, 1].map(|number| cache.event_after(number).map(|it| it.time)), [Some(30), None]);
        assert_ne!(cache.last_rewind(), LogRewind::default());
    }

    /// Sessions at the same position share a page until the room changes, and the cache keeps no page alive.
    #[test]
    fn pages_are_shared() {
        let quota = SubscriptionQuota::default();
        let cache = RoomEventCache::new("a", quota.admit(Right::Write, 0, 0).unwrap());
        let first = cache.page_after(0);
        assert!(!Arc::ptr_eq(&first, &cache.page_after(1)) && Arc::ptr_eq(&first, &cache.page_after(0)));
        cache.append_events(Vec::new(), 1, &quota);
        assert!(!Arc::ptr_eq(&first, &cache.page_after(0)));
        assert_eq!(Arc::strong_count(&first), 1);
    }

    /// Sessions share one list of members until it changes.
    #[test]
    fn members_are_shared() {
        let cache = RoomEventCache::new("a", SubscriptionQuota::default().admit(Right::Write, 0, 0).unwrap());
        let members = |changes, nick: &str| cache.members_after(changes, || [nick.to_owned()].into());
        let first = members(1, "ann");
        assert!(Arc::ptr_eq(&first, &members(1, "bob")) && Arc::ptr_eq(&first, &members(2, "ann")));
        assert_eq!(&*members(3, "bob"), r#"["bob"]"#);
    }
}
