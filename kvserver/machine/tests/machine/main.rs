//! The key/value state machine by itself, without Raft.

mod exactly_once;
mod hostile;
mod memory;
mod model;
mod moves;
mod rig;
