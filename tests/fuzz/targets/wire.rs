//! A peer that says whatever comes to mind, before it is welcome and after.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../raftstore/tests/hostile/log.rs"]
mod log;
#[expect(dead_code, reason = "its samples are the seeds' business")]
#[path = "../../../raftstore/tests/hostile/wire.rs"]
mod wire;

use test_support::panics;

fuzz::target!(|input: &[u8]| drop(wire::talk(input)));
