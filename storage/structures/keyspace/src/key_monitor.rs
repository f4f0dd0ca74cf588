//! Receives what happens to keys at a node, and passes it to the subscribers, the expiry timers and the usage table, as far as
//! the settings ask for that.

use crate::channels::channel_topic;
use crate::events::{EventClass, KeyEvent};
use crate::expiry_timers::{ExpiryTimers, TIMER_BYTES_MAX};
use crate::head::{decode_head_record, may_have_field_deadlines};
use crate::key_layout::{decode_head_key, is_redis_head};
use crate::key_usage::{KeyUsageTable, USAGE_TABLE_BYTES_MAX, usage_hash};
use crate::placeholder::Placeholder;
use crate::read_cache::StoreKey;
use crate::settings::SettingsStore;
use bytes::Bytes;
use parking_lot::Mutex;
use service_host::Host;
use std::fmt;
use std::sync::atomic::AtomicU64;
use tokio::sync::Notify;

/// Publishes a payload on a channel.
type Publisher = Box<dyn Fn(Bytes, Bytes) + Send + Sync>;

/// See the [module](self).
pub(crate) struct KeyMonitor {
    pub(crate) settings: SettingsStore,
    pub(crate) usage: KeyUsageTable,
    pub(crate) timers: Mutex<ExpiryTimers>,
    /// Signals that another timer is the first.
    pub(crate) earlier_timer: Notify,
    /// The commands that the state machine has executed as [typed writes](crate::typed_write).
    pub(crate) typed_writes: AtomicU64,
    publisher: Publisher,
}

impl KeyMonitor {
    pub(crate) fn new(host: &Host, publisher: Publisher) -> Self {
        Self {
            settings: SettingsStore::new(host),
            usage: KeyUsageTable::new(host.memory().cache_bytes(USAGE_TABLE_BYTES_MAX)),
            timers: Mutex::new(ExpiryTimers::new(host.memory().cache_bytes(TIMER_BYTES_MAX))),
            earlier_timer: Notify::new(),
            typed_writes: AtomicU64::new(0),
            publisher,
        }
    }

    /// Publishes an event whose change has committed.
    pub(crate) fn publish(&self, event: KeyEvent) {
        let (settings, db) = (self.settings.get(), event.db);
        settings.private_events_in(db).for_each_message(event.clone(), |channel, payload| {
            self.publish_message(channel_topic(Some(db), false, &channel), payload);
        });
        settings.events.for_each_message(event, &self.publisher);
    }

    pub(crate) fn publish_message(&self, topic: Bytes, payload: Bytes) {
        (self.publisher)(topic, payload);
    }

    /// Reports an expired head that the caller's own conditional write has removed, so that no other node reports it.
    pub(crate) fn publish_expiry(&self, db: u16, place: &[u8], head: &Bytes) {
        if let Some((key, _)) = decode_head_record(place, head) {
            self.publish(KeyEvent { class: EventClass::Expired, name: "expired", db, key: key.into() });
        }
    }

    pub(crate) fn record_use(&self, db: u16, place: &[u8]) {
        self.usage.record_use(usage_hash(db, place));
    }

    /// Updates the timers after a commit. The store expires whole keys by itself, unless that must cause an event.
    pub(crate) fn record_commit<'a>(&self, changes: impl Iterator<Item = (&'a StoreKey, Option<&'a Bytes>)>) {
        let settings = self.settings.get();
        for ((db, place), value) in changes {
            let reports_expiry = settings.events_in(*db).selects(EventClass::Expired);
            if !(reports_expiry || value.is_some_and(|value| may_have_field_deadlines(value)))
                || !is_redis_head(place)
            {
                continue;
            }
            match value {
                Some(value) => self.set_timer(*db, place, value, u64::MAX),
                None => {
                    if let Some(key) = decode_head_key(place) {
                        self.timers.lock().cancel(&(*db, key.into()));
                    }
                }
            }
        }
    }

    /// Sets a timer if a record is a head whose key, or one of whose fields, expires by `horizon_ms`.
    pub(crate) fn set_timer(&self, db: u16, place: &[u8], value: &Bytes, horizon_ms: u64) {
        if Placeholder::decode(value).is_none()
            && let Some((key, head)) = decode_head_record(place, value)
            && let Some(deadline_ms) = head.first_deadline_ms().filter(|first_ms| *first_ms <= horizon_ms)
        {
            self.set_key_timer(db, key.into(), deadline_ms);
        }
    }

    pub(crate) fn set_key_timer(&self, db: u16, key: Bytes, deadline_ms: u64) {
        let mut timers = self.timers.lock();
        if timers.first_deadline_ms().is_none_or(|first_ms| deadline_ms < first_ms) {
            self.earlier_timer.notify_one();
        }
        timers.set((db, key), deadline_ms);
    }
}

impl fmt::Debug for KeyMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyMonitor").field("settings", &self.settings.get()).finish_non_exhaustive()
    }
}
