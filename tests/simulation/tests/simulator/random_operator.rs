//! The random operator: procedures and mistakes lose no acknowledged item.

use crate::child::run;
use raftstore::mutation::Mutation;
use std::ops::RangeInclusive;
use std::process::Command;
use test_support::{profile_folder, rounds, seeds_from_env};

/// Whether a sweep with `more` arguments succeeds. It prints a row for each seed, and the steps of those that fail.
fn sweep(seeds: RangeInclusive<u64>, more: &[&str]) -> bool {
    let (first, count) = (seeds.start().to_string(), seeds.count().to_string());
    let mut command = Command::new(profile_folder().join("simulation"));
    command.args(["--operator", "--first", &first, "--seeds", &count]).args(more).status().unwrap().success()
}

/// The seeds in `OPERATOR_SEEDS`, or a few, lose nothing.
#[test]
fn procedures_and_mistakes_lose_nothing() {
    assert!(sweep(seeds_from_env("OPERATOR_SEEDS", 1..=6), &[]));
}

/// So do the seeds after those.
#[test]
fn further_operators_lose_nothing() {
    assert!(sweep(7..=rounds(200, 18), &[]));
}

/// Two runs of one seed are the same to the last event.
#[test]
fn an_operator_is_repeated_by_its_seed() {
    let [first, second] = [(); 2].map(|()| run(1, 0, &["--operator"]));
    assert!(first.answered > 0, "{first:?}");
    assert_eq!(first, second);
}

/// Without each safeguard, a seed fails that passes with it.
#[test]
fn missing_safeguards_are_found() {
    let mut missed =
        vec![Mutation::FoundWithoutRequest, Mutation::DiscardUnverified, Mutation::RetireNeededDisk];
    missed.retain(|mutation| !sweep(1..=200, &["--mutation", mutation.name()]));
    assert!(missed.is_empty(), "no seed has found {missed:?}");
}
