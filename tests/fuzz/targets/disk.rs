//! A node that starts on a disk of made-up bytes.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../raftstore/tests/hostile/disk.rs"]
mod disk;
#[path = "../../../raftstore/tests/hostile/log.rs"]
mod log;

use test_support::panics;

fuzz::target!(|input: &[u8]| drop(disk::start(input)));
