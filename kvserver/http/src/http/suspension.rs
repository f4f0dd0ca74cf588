//! Detects that the process was suspended: it was stopped, or its machine slept.
//!
//! By then callers have timed out and written elsewhere. Their old requests still wait in sockets, and the cluster may have
//! dropped the sessions that would deduplicate them, so executing them could undo later writes. The server therefore closes
//! connections opened before the suspension ended.

use raftstore::WallClockSource;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// How often the server records that the process runs.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// A longer gap between ticks counts as a suspension. State machines keep sessions for at least ten times as
/// long.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Within this time after a suspension, the kernel has delivered all connections that clients opened
/// during it.
const HANDOVER: Duration = Duration::from_secs(1);

/// See the [module](self). Either clock may stand still meanwhile: tokio's does while the machine sleeps.
#[derive(Debug)]
pub(crate) struct SuspensionDetector {
    clock: Arc<dyn WallClockSource>,
    started: Instant,
    /// When the process was last seen to run, in milliseconds since `started`, and by the wall clock.
    ran_ms: AtomicU64,
    ran_wall_ms: AtomicU64,
    /// The server accepts only connections opened from this time on, in milliseconds since `started`.
    over_ms: AtomicU64,
}

impl SuspensionDetector {
    pub(crate) fn new(clock: Arc<dyn WallClockSource>) -> Self {
        let wall_ms = clock.now_ms();
        let (ran_ms, ran_wall_ms, over_ms) = (AtomicU64::new(0), AtomicU64::new(wall_ms), AtomicU64::new(0));
        Self { clock, started: Instant::now(), ran_ms, ran_wall_ms, over_ms }
    }

    /// Records that the process runs; returns whether it was suspended before.
    pub(crate) fn tick_and_detect(&self) -> bool {
        let (now_ms, wall_ms) = (self.ms_since_start(Instant::now()), self.clock.now_ms());
        let was_suspended = self.detect_suspension(now_ms, wall_ms);
        self.ran_ms.store(now_ms, Ordering::Relaxed);
        self.ran_wall_ms.store(wall_ms, Ordering::Relaxed);
        was_suspended
    }

    /// Disables detection, because ticks stop at shutdown.
    pub(crate) fn disable_detection(&self) {
        self.ran_ms.store(u64::MAX, Ordering::Relaxed);
        self.ran_wall_ms.store(u64::MAX, Ordering::Relaxed);
    }

    /// Whether the process was suspended since `opened`. Checks the clocks itself, because connections may be read before
    /// the next tick.
    pub(crate) fn was_suspended_since(&self, opened: Instant) -> bool {
        self.detect_suspension(self.ms_since_start(Instant::now()), self.clock.now_ms());
        self.ms_since_start(opened) < self.over_ms.load(Ordering::Relaxed)
    }

    fn detect_suspension(&self, now_ms: u64, wall_ms: u64) -> bool {
        let passed_ms = now_ms.saturating_sub(self.ran_ms.load(Ordering::Relaxed));
        let passed_wall_ms = wall_ms.saturating_sub(self.ran_wall_ms.load(Ordering::Relaxed));
        let was_suspended = u128::from(passed_ms.max(passed_wall_ms)) > PAUSE_MAX.as_millis();
        if was_suspended {
            self.over_ms.fetch_max(now_ms + HANDOVER.as_millis() as u64, Ordering::Relaxed);
        }
        was_suspended
    }

    fn ms_since_start(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX)
    }
}
