//! What the unit tests of several benchmarks need.

use crate::cleanup::BenchOutcome;
use crate::measure::{CostSample, Measurement};
use crate::process::ProcessUsage;
use crate::tally::LatencyStats;
use clap::{Args, Command};
use std::path::Path;
use std::time::Duration;

/// A command line with the flags of `A`.
pub(crate) fn command<A: Args>() -> Command {
    A::augment_args(Command::new("bench").no_binary_name(true))
}

pub(crate) fn parse<A: Args>(arguments: &[&str]) -> A {
    let matches = command::<A>().try_get_matches_from(arguments).expect("good arguments");
    A::from_arg_matches(&matches).expect("good arguments")
}

/// Asserts that each argument is refused by itself.
pub(crate) fn assert_refused<A: Args>(arguments: &[&str]) {
    for bad in arguments {
        assert!(command::<A>().try_get_matches_from([bad]).is_err(), "{bad}");
    }
}

/// Asserts that a benchmark without its executable fails with `message`, and leaves no directory behind.
pub(crate) async fn assert_fails_to_start<A: Args>(
    arguments: &[&str],
    run: impl AsyncFnOnce(&A, &Path) -> anyhow::Result<BenchOutcome<()>>,
    message: &str,
) {
    let dir = tempfile::tempdir().expect("a directory");
    let args = parse(&[&["--dir", dir.path().to_str().expect("UTF-8")], arguments].concat());
    let ended = run(&args, Path::new("/nowhere/flotilla")).await;
    let why = format!("{:#}", ended.expect_err("there is no such program"));
    assert!(why.contains(message), "{why}");
    assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0);
}

/// 100 operations in 2 s, each of 2 ms and `stored_bytes`. The servers spent 25 ms, wrote 15,000 bytes and peaked at 3 MiB.
pub(crate) fn measurement<C>(stored_bytes: u64, before: C, after: C) -> Measurement<C> {
    let mut tally = LatencyStats::default();
    (0..100).for_each(|_| tally.record(Duration::from_millis(2), stored_bytes).expect("a latency"));
    let sample = |cpu_ms, written_bytes, counters| {
        let cpu = Duration::from_millis(cpu_ms);
        let usage = ProcessUsage { cpu, written_bytes, memory_bytes: 2 << 20, memory_peak_bytes: 3 << 20 };
        CostSample { usage, counters }
    };
    Measurement {
        tally,
        refused: 7,
        seconds: 2.0,
        before: sample(10, 0, before),
        after: sample(35, 15_000, after),
    }
}
