//! Runs of the program itself.

use simulation::report::Report;
use simulation::sweep::seed_command;
use std::process::Command;

/// The process that runs a seed for so many simulated seconds.
pub fn command(seed: u64, seconds: u64) -> Command {
    seed_command(&test_support::profile_folder().join("simulation"), seed, seconds)
}

/// Runs that process with `more` arguments.
pub fn run(seed: u64, seconds: u64, more: &[&str]) -> Report {
    let output = command(seed, seconds).args(more).output().expect("the program can be started");
    let stderr = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("seed {seed}: {error}: {stderr}"))
}
