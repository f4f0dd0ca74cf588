//! One origin for all periodic timers of a process, so that those that are due together share a wake-up.
//!
//! Waking an idle thread costs more than most periodic checks do. A loop with period `p` therefore waits for the next **line**,
//! a multiple of `p` since the origin. Periods that are multiples of 200 ms, the default Raft heartbeat, add no wake-up of
//! their own. Callers pass the time in; this module reads no clock.

use std::cell::Cell;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

thread_local! {
    /// The origin of a simulation on this thread.
    static SIMULATED_ORIGIN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Gives this thread an origin of its own, so that a simulation sees the same lines in every run.
pub fn set_simulated_origin(origin: Instant) {
    SIMULATED_ORIGIN.set(Some(origin));
}

/// The first line after `now`; at most `period` later.
pub fn next_line(now: Instant, period: Duration) -> Instant {
    now + (period - time_since_line(now, period))
}

/// The time from the latest line to `moment`. A process's first call sets the origin.
pub fn time_since_line(moment: Instant, period: Duration) -> Duration {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    let origin = SIMULATED_ORIGIN.get().unwrap_or_else(|| *ORIGIN.get_or_init(|| moment));
    let past = moment.saturating_duration_since(origin).as_nanos().checked_rem(period.as_nanos());
    Duration::from_nanos(past.and_then(|past| u64::try_from(past).ok()).unwrap_or(0))
}
