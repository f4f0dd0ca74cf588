//! The simulator's own program, and scripted orders of events on its network, disk and clock.

#![expect(clippy::unwrap_used, reason = "in a test, a panic is the answer")]

mod balancing;
mod child;
mod determinism;
mod liveness;
mod mutations;
mod orders;
mod random_operator;
mod services;
