//! Tells the writes of the source's clients from the ends of its leases, which go on after all clients have stopped.

use crate::messages::Event;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::Instant;

/// How many keys a report names.
const NAMED_KEYS_MAX: usize = 5;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct ImportSourceActivity {
    idle_since: Instant,
    /// For each lease, a key that has been deleted since then. The event does not say whether a client did that, or the lease's end.
    deleted_by_lease: HashMap<i64, String>,
    reported_at: Instant,
    /// The writes since the last report, and some of their keys.
    writes: u64,
    written_keys: BTreeSet<String>,
}

impl ImportSourceActivity {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            idle_since: now,
            deleted_by_lease: HashMap::new(),
            reported_at: now,
            writes: 0,
            written_keys: BTreeSet::new(),
        }
    }

    /// How long no client had been seen to write at `time`.
    pub(super) fn idle_time_at(&self, time: Instant) -> Duration {
        time.saturating_duration_since(self.idle_since)
    }

    pub(super) fn is_idle_since(&self, time: Instant) -> bool {
        self.idle_since < time
    }

    pub(super) fn restart_idle_time(&mut self) {
        self.idle_since = Instant::now();
        self.deleted_by_lease = HashMap::new();
    }

    /// `event` is of a watch with `prev_kv`.
    pub(super) fn record_event(&mut self, event: &Event) {
        let Some(kv) = &event.kv else { return };
        let key = access::display_key(&kv.key);
        match event.prev_kv.as_ref().filter(|previous| kv.version == 0 && previous.lease != 0) {
            Some(previous) => drop(self.deleted_by_lease.insert(previous.lease, key)),
            None => self.record_write(key),
        }
    }

    /// The lease `id` has outlived the events so far, so it was a client that deleted its keys.
    pub(super) fn record_live_lease(&mut self, id: i64) {
        if let Some(key) = self.deleted_by_lease.remove(&id) {
            self.record_write(key);
        }
    }

    /// What keeps the import from switching, at most once in [`REPORT_INTERVAL`].
    pub(super) fn take_report(&mut self) -> Option<String> {
        let elapsed = self.reported_at.elapsed();
        if self.writes == 0 || elapsed < REPORT_INTERVAL {
            return None;
        }
        self.reported_at = Instant::now();
        let (writes, keys) =
            (std::mem::take(&mut self.writes), Vec::from_iter(std::mem::take(&mut self.written_keys)));
        Some(format!(
            "not switching while the source gets writes: {writes} in {} s, to keys such as {}",
            elapsed.as_secs(),
            keys.join(", ")
        ))
    }

    fn record_write(&mut self, key: String) {
        self.restart_idle_time();
        self.writes += 1;
        if self.written_keys.len() < NAMED_KEYS_MAX {
            self.written_keys.insert(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::KeyValue;
    use tokio::time::advance;

    fn event(key: &str, version: i64, lease: i64) -> Event {
        let kv = KeyValue { key: key.to_owned().into(), version, ..Default::default() };
        Event { kv: Some(kv), prev_kv: Some(KeyValue { lease, ..Default::default() }), ..Default::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_deletion_is_a_write_unless_its_lease_has_ended() {
        let mut activity = ImportSourceActivity::new();
        advance(REPORT_INTERVAL).await;
        activity.record_event(&event("expired", 0, 1));
        activity.record_event(&event("deleted", 0, 2));
        activity.record_live_lease(3);
        assert!(activity.is_idle_since(Instant::now()) && activity.take_report().is_none());
        activity.record_live_lease(2);
        assert!(!activity.is_idle_since(Instant::now()));
        activity.record_event(&event("put", 2, 3));
        activity.record_event(&event("unleased", 0, 0));
        let report = activity.take_report().expect("a report");
        assert!(report.ends_with("3 in 5 s, to keys such as deleted, put, unleased"), "{report}");
    }

    #[tokio::test(start_paused = true)]
    async fn reports_are_short_and_rare() {
        let mut activity = ImportSourceActivity::new();
        for n in 0..100 {
            activity.record_event(&event(&n.to_string(), 1, 0));
        }
        assert_eq!(activity.take_report(), None);
        advance(REPORT_INTERVAL).await;
        assert!(
            activity.take_report().expect("a report").ends_with("100 in 5 s, to keys such as 0, 1, 2, 3, 4")
        );
        advance(REPORT_INTERVAL).await;
        assert_eq!(activity.take_report(), None);
    }
}
