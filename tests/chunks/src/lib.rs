//! Chunk storage, the file namespace and the partitioned log on simulated disks, links and time.
//!
//! The real `chunks`, `service-objects` and `service-partitions` crates run against three stand-ins: a disk that tears what was
//! not synced and corrupts what was, a network that cuts links, and a linearizable key/value store that loses replies. Raft itself
//! is not simulated here; `tests/simulation` does that.
//!
//! Every disk operation that changes something, every write to a key and every transfer of chunk data is a **step**. A test
//! can kill a node, or all nodes, at the n-th step. A seed determines all delays and faults.
//!
//! `CHUNK_SEEDS=n` runs the long form: every step, and n seeds.

mod cluster;
mod disk;
mod network;
mod process;
mod store;

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod fault_tests;
#[cfg(test)]
mod lifecycle_tests;
#[cfg(test)]
mod lines_tests;
#[cfg(test)]
mod log_tests;
#[cfg(test)]
mod model;
#[cfg(test)]
mod objects_tests;
#[cfg(test)]
mod ownerless_tests;
#[cfg(test)]
mod series_tests;

pub use cluster::{SimulatedCluster, run};
pub use disk::SilentFault;
pub use process::Victims;
