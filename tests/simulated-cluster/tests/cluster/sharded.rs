//! Groups that come and go, crash and are cut off while clerks use their keys: the public examination's rows of a
//! sharded key/value service, each a test of its name.
//!
//! A group of the examination is a group here; its servers are the nodes that hold the group's
//! replicas. There are nine nodes where a test takes down one group alone: groups of three replicas fill them
//! one after another, so that the first three groups share no node. The controller is group 0; it begins with
//! a replica on every node and keeps three. To join is to add a group, to leave is to remove it; a group that
//! comes back has another id.
//!
//! Every answer that a clerk got is recorded, and [`crate::history::History::check`] holds all of them against each other at
//! the end of each test.

mod churn;
mod cluster;
mod controllers;
mod joining;
mod map;
mod progress;
mod recovery;
mod serving;
mod storage;
mod unreliable;

use std::time::Duration;
use test_support::rounds;

/// The seconds that a row asks for, or `few` in the default run.
fn seconds(full: u64, few: u64) -> Duration {
    Duration::from_secs(rounds(full, few))
}
