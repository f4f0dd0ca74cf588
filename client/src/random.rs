//! The client's only source of randomness: ids, jitter and tie-breaking. A seed makes it deterministic.

use crate::sync::lock_ignoring_poison;
use common::backoff::{Backoff, jitter};
use proto::ClientSessionId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Mutex;
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct ClientRng(Mutex<StdRng>);

impl ClientRng {
    pub(crate) fn new(seed: Option<u64>) -> Self {
        Self(Mutex::new(match seed {
            Some(seed) => StdRng::seed_from_u64(seed),
            None => rand::make_rng(),
        }))
    }

    /// A new session's id: 128 random bits, so that no two clients ever share one.
    pub(crate) fn new_client_id(&self) -> ClientSessionId {
        ClientSessionId(lock_ignoring_poison(&self.0).random())
    }

    pub(crate) fn new_request_id(&self) -> u128 {
        lock_ignoring_poison(&self.0).random()
    }

    /// A random offset for breaking ties.
    pub(crate) fn tie_break_offset(&self) -> usize {
        usize::from(lock_ignoring_poison(&self.0).random::<u16>())
    }

    /// A random fraction of `whole`.
    pub(crate) fn random_fraction_of(&self, whole: Duration) -> Duration {
        whole.mul_f64(lock_ignoring_poison(&self.0).random_range(0.0..=1.0))
    }

    /// The delay before attempt `attempt` (from 1): doubles from `min` to `max`, minus up to half as jitter, so that callers
    /// do not retry in step.
    pub(crate) fn backoff_delay(&self, attempt: u32, min: Duration, max: Duration) -> Duration {
        jitter(
            Backoff::new(min, max).delay_after(attempt.saturating_sub(1)),
            &mut *lock_ignoring_poison(&self.0),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backoff grows, stays within its bounds, and repeats under one seed.
    #[test]
    fn backoff_is_bounded_and_repeatable() {
        let (min, max) = (Duration::from_millis(20), Duration::from_millis(500));
        let waits = |seed| {
            let random = ClientRng::new(Some(seed));
            (1..40).map(|attempt| random.backoff_delay(attempt, min, max)).collect::<Vec<_>>()
        };
        assert!(waits(1).iter().all(|wait| (min / 2..=max).contains(wait)));
        assert!(waits(1)[30] >= max / 2);
        assert_eq!(waits(1), waits(1));
        assert_ne!(waits(1), waits(2));
    }
}
