//! One group of five replicas, or seven, under every fault: the public examination's rows of the replicated
//! state machine and of the fault-tolerant key/value service, each a test of its name.
//!
//! The rows of the replicated state machine submit commands to the replicas themselves, which run the
//! key/value machine on simulated disks and a simulated network, in virtual time (see [`replicas`]). Those of
//! the service ask whole nodes through their front ends, over real HTTP and in real time, whose disks and
//! peer network are simulated (see [`cluster`]); a node of them has one replica of the only group of data,
//! and one of the controller's. How long a request takes is measured in virtual time too, for a machine that
//! is busy otherwise says nothing of it ([`speed`]).
//!
//! Every reply is recorded and checked at the end of the test: a history that is not linearizable, or cannot be decided,
//! fails it. A test that fails for any reason prints its seed and the path of its history.

mod birth;
mod cluster;
mod faults;
mod partitions;
mod persistence;
mod replicas;
mod serving;
mod snapshots;
mod speed;
mod state_machine;

use std::time::Duration;
use test_support::rounds;

/// The milliseconds that a row asks for, or `few` in the default run.
fn milliseconds(full: u64, few: u64) -> Duration {
    Duration::from_millis(rounds(full, few))
}
