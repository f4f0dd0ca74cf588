//! Pieces of a copy of the key/value machine, from a snapshot or another group.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[expect(dead_code, reason = "commands have a target of their own, and samples are the seeds' business")]
#[path = "../../../kvserver/tests/hostile/machine.rs"]
mod machine;

use test_support::panics;

fuzz::target!(machine::load);
