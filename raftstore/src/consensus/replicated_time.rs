//! Replicated time: the time recorded in a group's entries, and the time this replica would propose next.
//!
//! A wall clock may jump: a machine resumes from sleep, or an operator sets the date. A replicated jump would expire every
//! session and lease of the group at once, irreversibly, and a retry would take effect twice. So the wall clock is read once
//! in a group's life, for its first entry; after that, time advances with this process's monotonic clock from the last entry
//! that another leader proposed. Time stops while a whole group is down, and loses one message delay at a leader change:
//! things may expire late, never early.

use crate::locks::lock_mutex;
use crate::runtime::WallClockSource;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct ReplicatedClock {
    clock: Arc<dyn WallClockSource>,
    lock_anchor: Mutex<Option<TimeAnchor>>,
}

/// A replicated time and the local instant at which it held.
#[derive(Clone, Copy, Debug)]
struct TimeAnchor {
    time_ms: u64,
    at: Instant,
}

impl TimeAnchor {
    fn at_current_instant(time_ms: u64) -> Self {
        Self { time_ms, at: Instant::now() }
    }

    fn current_ms(self) -> u64 {
        let passed = |since: Duration| u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        self.time_ms.saturating_add(passed(self.at.elapsed()))
    }
}

impl ReplicatedClock {
    pub(crate) fn new(clock: Arc<dyn WallClockSource>) -> Self {
        Self { clock, lock_anchor: Mutex::default() }
    }

    fn lock_anchor(&self) -> MutexGuard<'_, Option<TimeAnchor>> {
        lock_mutex(&self.lock_anchor)
    }

    /// The machine's time is `time_ms` after an entry that another leader proposed, or after a snapshot.
    pub(crate) fn resync_to(&self, time_ms: u64) {
        // A machine that has never applied an entry has no time.
        if time_ms > 0 {
            *self.lock_anchor() = Some(TimeAnchor::at_current_instant(time_ms));
        }
    }

    /// The time for the next entry, should this replica lead.
    pub(crate) fn now_ms(&self) -> u64 {
        self.lock_anchor()
            .get_or_insert_with(|| TimeAnchor::at_current_instant(self.clock.now_ms()))
            .current_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[derive(Debug, Default)]
    struct Wall(AtomicU64);

    impl WallClockSource for Wall {
        fn now_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn at(wall_ms: u64) -> (Arc<Wall>, ReplicatedClock) {
        let wall = Arc::new(Wall(wall_ms.into()));
        (wall.clone(), ReplicatedClock::new(wall))
    }

    async fn pass(ms: u64) {
        tokio::time::advance(Duration::from_millis(ms)).await;
    }

    /// The wall clock counts for a group's first entry only, however it jumps afterwards.
    #[tokio::test(start_paused = true)]
    async fn the_wall_clock_is_asked_once() {
        let (wall, time) = at(1_000_000);
        assert_eq!(time.now_ms(), 1_000_000);
        for jump in [50_000_000, 0, u64::MAX] {
            wall.0.store(jump, Ordering::Relaxed);
            let before = time.now_ms();
            pass(250).await;
            assert_eq!(time.now_ms(), before + 250);
        }
    }

    /// A replica continues from the time of the previous leader's last entry, not from its own wall clock.
    #[tokio::test(start_paused = true)]
    async fn a_new_leader_goes_on_from_the_last_entry() {
        let (_, time) = at(99_000_000);
        time.resync_to(0);
        time.resync_to(5_000);
        pass(700).await;
        assert_eq!(time.now_ms(), 5_700);
        time.resync_to(5_600);
        pass(100).await;
        assert_eq!(time.now_ms(), 5_700);
    }
}
