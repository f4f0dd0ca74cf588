//! Decides when a lane reads speculatively: from the nearest replica, without a round trip to a quorum.
//!
//! A commit is conditional on what it has read, so the reads need not be linearizable: if it succeeds, they were true at that
//! moment. A command that reads and then writes thus costs one log entry and nothing before it. Any other result of such
//! reads is discarded, and the batch runs again with linearizable ones.
//!
//! Only a busy lane speculates. After a pause its group may have lost its quorum, and a failed read then tells the client for
//! certain that nothing was written. A failed guess costs a log entry, so a lane whose replica lags, or whose keys other nodes
//! change, guesses less and less often.

use std::time::Duration;
use tokio::time::Instant;

/// A lane is busy for this long after a commit.
const BUSY_TIME: Duration = Duration::from_millis(20);

/// How many attempts do without speculation after a miss. The number more than doubles with each miss, and falls with each hit.
const PENALTY_MIN: u32 = 4;
const PENALTY_MAX: u32 = 1_024;

/// How many hits can make up for later misses, where an attempt has several guesses.
const SURPLUS_HITS_MAX: usize = 64;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct SpeculationPolicy {
    committed_at: Option<Instant>,
    penalty: u32,
    /// What is left of the last penalty.
    attempts_to_skip: u32,
    surplus_hits: usize,
}

impl SpeculationPolicy {
    /// Whether the attempt that begins `now` speculates.
    pub(super) fn begin_attempt(&mut self, now: Instant) -> bool {
        let is_allowed = self.attempts_to_skip == 0;
        self.attempts_to_skip = self.attempts_to_skip.saturating_sub(1);
        is_allowed && self.committed_at.is_some_and(|at| now < at + BUSY_TIME)
    }

    pub(super) fn record_commit(&mut self, now: Instant, was_speculative: bool) {
        self.committed_at = Some(now);
        if was_speculative {
            self.penalty -= self.penalty.div_ceil(8);
        }
    }

    pub(super) fn record_miss(&mut self) {
        self.penalty = (2 * self.penalty + PENALTY_MIN).min(PENALTY_MAX);
        self.attempts_to_skip = self.penalty;
    }

    /// Records an attempt with one guess for each command. It is a miss only if the misses outnumber the recent hits, so that one client
    /// whose commands always miss does not stop the guesses for all.
    pub(super) fn record_guesses(&mut self, now: Instant, hits: usize, misses: usize) {
        let surplus = (self.surplus_hits + hits).checked_sub(misses);
        self.surplus_hits = surplus.unwrap_or(0).min(SURPLUS_HITS_MAX);
        match surplus {
            None => self.record_miss(),
            Some(_) if hits > 0 => self.record_commit(now, true),
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 10,000 batches speculate if every `period`th guess misses.
    fn count_guesses(period: usize) -> usize {
        let (mut policy, now, mut guesses) = (SpeculationPolicy::default(), Instant::now(), 0);
        for _ in 0..10_000 {
            let speculates = policy.begin_attempt(now);
            guesses += usize::from(speculates);
            if speculates && guesses % period == 0 {
                policy.record_miss();
                assert!(!policy.begin_attempt(now), "the batch runs again with linearizable reads");
                policy.record_commit(now, false);
            } else {
                policy.record_commit(now, speculates);
            }
        }
        guesses
    }

    /// A lane that mostly misses all but stops guessing, and one that seldom misses goes on.
    #[test]
    fn misses_make_guesses_rare() {
        assert!(count_guesses(1) < 20 && count_guesses(3) < 100);
        assert!(count_guesses(100) > 9_500);
    }

    /// Earlier hits outweigh a few misses, but not for long.
    #[test]
    fn hits_make_up_for_a_bounded_number_of_misses() {
        let (mut policy, now) = (SpeculationPolicy::default(), Instant::now());
        policy.record_guesses(now, 10 * SURPLUS_HITS_MAX, 1);
        policy.record_guesses(now, 0, SURPLUS_HITS_MAX);
        assert!(policy.begin_attempt(now));
        policy.record_guesses(now, 0, 1);
        assert!(!policy.begin_attempt(now));
    }

    /// The first command after a pause is read linearizably.
    #[test]
    fn only_busy_lanes_speculate() {
        let (mut policy, now) = (SpeculationPolicy::default(), Instant::now());
        assert!(!policy.begin_attempt(now));
        policy.record_commit(now, false);
        assert!(policy.begin_attempt(now + BUSY_TIME / 2) && !policy.begin_attempt(now + BUSY_TIME));
    }
}
