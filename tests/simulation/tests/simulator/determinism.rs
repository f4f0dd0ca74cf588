//! The program itself: whether a run is repeated by its seed, and whether it would notice.

use crate::child::run;
use simulation::report::Report;
use std::collections::BTreeSet;
use test_support::rounds;

/// Runs a seed for six simulated seconds; what happens in the run must be what may.
fn passing_run(seed: u64) -> Report {
    let report = run(seed, 6, &[]);
    assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
    assert!(report.answered > 0, "seed {seed}: {report:?}");
    report
}

/// Two runs of one seed are the same to the last event, faults and all, though one of them logs, and runs of two
/// seeds are not. Each seed has other faults; the short form repeats one, and leaves seed 1 to the test of timelines.
#[test]
fn a_seed_repeats_its_run() {
    const LOGS: &str = "warn,raftstore=debug,kvserver=debug,shardctrler=debug";
    let (seeds, repeated) = rounds((1..=5, 1..=5), (2..=5, 4..=4));
    let mut hashes = BTreeSet::new();
    for seed in seeds {
        let first = passing_run(seed);
        if repeated.contains(&seed) {
            assert_eq!(first, run(seed, 6, &["--log", LOGS]), "seed {seed}");
        }
        assert!(hashes.insert(first.trace_hash), "seed {seed} has the trace of another");
    }
}

/// Recording a timeline leaves the run as it is, and the timeline has a leader with a log.
#[test]
fn a_timeline_does_not_change_its_run() {
    let file = tempfile::NamedTempFile::new().unwrap();
    assert_eq!(passing_run(1), run(1, 6, &["--timeline", file.path().to_str().unwrap()]));
    let timeline: lab_timeline::Timeline = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let mut lanes = timeline.steps.iter().flat_map(|step| &step.lanes);
    assert!(lanes.any(|lane| lane.role == "leader" && !lane.cells.is_empty()));
    assert!(timeline.steps.iter().any(|step| step.sentence.starts_with("Fault: ")));
}

/// A newcomer joins and one of the nodes is drained and removed, in one run the newcomer and in another one
/// of those that founded the cluster, and nothing happens that must not. Which seeds do that moves on with the product:
/// several are tried, from one that was known to.
#[test]
fn nodes_come_and_go() {
    for (first, removed) in [(1, "newcomer removed"), (4, "founder removed")] {
        let has_happened = |seed: &u64| {
            let report = run(*seed, 40, &[]);
            assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
            ["joined", removed].iter().all(|what| report.faults.get(*what) == Some(&1))
        };
        assert!((first..first + 8).any(|seed| has_happened(&seed)), "{removed}: in no seed from {first} on");
    }
}

/// Clusters that are born with one, five and three replicas change the number under faults, and stay linearizable.
#[test]
fn the_number_of_replicas_changes_under_faults() {
    let mut changes = 0;
    for seed in (0..rounds(4, 1)).flat_map(|tens| [7, 8, 9].map(|last| 10 * tens + last)) {
        let report = run(seed, rounds(40, 11), &[]);
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
        changes += report.faults.get("replicas changed").copied().unwrap_or(0);
    }
    assert!(changes > 0);
}

/// Disks that report a sync and forget it lose what was acknowledged once all nodes crash, and the run says
/// so.
#[test]
fn lost_writes_are_noticed() {
    let seen = (1..=20).any(|seed| !run(seed, rounds(10, 6), &["--lying-disks"]).violations.is_empty());
    assert!(seen, "20 seeds on disks that forget, and nothing was noticed");
}
