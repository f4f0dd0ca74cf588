//! openraft's clock: tokio's, except that [`with_frozen_clock`] freezes it at an earlier instant while a closure runs.

use openraft::async_runtime::Instant;
use std::cell::Cell;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

thread_local! {
    /// The instant at which this thread's clock is frozen, if it is.
    static FROZEN_AT: Cell<Option<tokio::time::Instant>> = const { Cell::new(None) };
}

/// Runs `work` with openraft's clock frozen at `moment`.
pub(crate) fn with_frozen_clock<T>(moment: tokio::time::Instant, work: impl FnOnce() -> T) -> T {
    /// Unfreezes the clock on drop, even if the work panics.
    struct UnfreezeGuard;
    impl Drop for UnfreezeGuard {
        fn drop(&mut self) {
            FROZEN_AT.set(None);
        }
    }
    FROZEN_AT.set(Some(moment));
    let _goes_on = UnfreezeGuard;
    work()
}

/// An instant of openraft's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RaftInstant(pub(super) tokio::time::Instant);

impl Instant for RaftInstant {
    fn now() -> Self {
        Self(FROZEN_AT.get().unwrap_or_else(tokio::time::Instant::now))
    }
}

impl Add<Duration> for RaftInstant {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = Self;

    fn sub(self, time: Duration) -> Self {
        Self(self.0 - time)
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, time: Duration) {
        self.0 -= time;
    }
}

impl Sub for RaftInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::catch_unwind;

    /// The clock is frozen while the work runs, and resumes afterwards, even after a panic.
    #[test]
    fn the_clock_stands_and_goes_on() {
        let past = tokio::time::Instant::now() - Duration::from_secs(5);
        assert_eq!(with_frozen_clock(past, RaftInstant::now), RaftInstant(past));
        assert!(RaftInstant::now() > RaftInstant(past));
        assert!(catch_unwind(|| with_frozen_clock(past, || panic!("on purpose"))).is_err());
        assert!(RaftInstant::now() > RaftInstant(past));
    }
}
