//! Delays between retries that double up to a limit.

use rand::{Rng, RngExt};
use std::time::Duration;

/// The delays of one series of failures.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// The first delay is `min`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, failures: 0 }
    }

    /// The delay after `failures` earlier ones, for a caller that counts them itself.
    pub fn delay_after(&self, failures: u32) -> Duration {
        self.min.saturating_mul(2_u32.saturating_pow(failures)).min(self.max)
    }

    /// What [`next_delay`](Self::next_delay) will return.
    pub fn peek(&self) -> Duration {
        self.delay_after(self.failures)
    }

    /// Counts a failure, and returns its delay.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.peek();
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Begins another series.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Between half of `delay` and all of it, so that callers that failed together do not retry together.
pub fn jitter(delay: Duration, rng: &mut impl Rng) -> Duration {
    delay.mul_f64(rng.random_range(0.5..=1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Delays double up to the limit, and stay there however many failures follow.
    #[test]
    fn delays_double_up_to_the_limit() {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(9));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [2, 4, 8, 9, 9]);
        assert_eq!(backoff.delay_after(u32::MAX).as_secs(), 9);
        backoff.reset();
        assert_eq!(backoff.peek().as_secs(), 2);
    }
}
