//! Drives a node with arbitrary bytes. A task's panic does not reach the caller, who must watch for it.

pub mod disk;
mod log;
pub mod wire;
