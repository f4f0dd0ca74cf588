//! The 5 s rule under sequences of faults.

use crate::child::run;
use simulation::sweep::row;
use test_support::rounds;

/// A healthy majority writes, and reads cold values, within 5 s of each fault in a sequence.
#[test]
fn a_majority_serves_during_sequences_of_faults() {
    for seed in 1..=rounds(40, 4) {
        let report = run(seed, 0, &["--liveness"]);
        assert!(report.violations.is_empty(), "{}", row(&report));
        assert!(report.faults.values().sum::<u64>() >= 3, "{}", row(&report));
    }
}
