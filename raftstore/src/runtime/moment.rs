//! openraft's clock: tokio's, except that [`as_of`] freezes it at an earlier instant while a closure runs.

use openraft::async_runtime::Instant;
use std::cell::Cell;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

thread_local! {
    /// The instant at which this thread's clock is frozen, if it is.
    static STANDS: Cell<Option<tokio::time::Instant>> = const { Cell::new(None) };
}

/// Runs `work` with openraft's clock frozen at `moment`.
pub(crate) fn as_of<T>(moment: tokio::time::Instant, work: impl FnOnce() -> T) -> T {
    /// Unfreezes the clock on drop, even if the work panics.
    struct GoesOn;
    impl Drop for GoesOn {
        fn drop(&mut self) {
            STANDS.set(None);
        }
    }
    STANDS.set(Some(moment));
    let _goes_on = GoesOn;
    work()
}

/// An instant of openraft's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub(super) tokio::time::Instant);

impl Instant for Moment {
    fn now() -> Self {
        Self(STANDS.get().unwrap_or_else(tokio::time::Instant::now))
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}

impl AddAssign<Duration> for Moment {
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

impl Sub<Duration> for Moment {
    type Output = Self;

    fn sub(self, time: Duration) -> Self {
        Self(self.0 - time)
    }
}

impl SubAssign<Duration> for Moment {
    fn sub_assign(&mut self, time: Duration) {
        self.0 -= time;
    }
}

impl Sub for Moment {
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
        assert_eq!(as_of(past, Moment::now), Moment(past));
        assert!(Moment::now() > Moment(past));
        assert!(catch_unwind(|| as_of(past, || panic!("on purpose"))).is_err());
        assert!(Moment::now() > Moment(past));
    }
}
