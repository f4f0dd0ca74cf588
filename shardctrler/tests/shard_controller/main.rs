//! The controller at three levels: [`placement`] tests its pure functions, [`scorecard`] its machine, and all other modules the
//! controller as it runs, on five nodes with simulated disks and network, in virtual time, called through the nodes' handles.
//! Each row of the public shard controller test suite has a test of the same name in [`rows`].
//!
//! Nothing moves shards here: each test says itself that a move has ended, as its destination would.
//!
//! `FLOTILLA_SEED_OFFSET=n` adds n to every seed.

#![expect(clippy::unwrap_used, reason = "in a test, a panic is the answer")]
#![expect(clippy::print_stdout, reason = "a failing run tells its seed and its figures")]

mod admission;
mod builds;
mod cluster;
mod liveness;
mod maps;
mod placement;
mod rows;
mod scorecard;
