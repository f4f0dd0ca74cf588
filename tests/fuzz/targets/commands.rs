//! Commands for the key/value machine.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[expect(dead_code, reason = "pieces have a target of their own, and samples are the seeds' business")]
#[path = "../../../kvserver/tests/hostile/machine.rs"]
mod machine;

use test_support::panics;

fuzz::target!(machine::apply);
