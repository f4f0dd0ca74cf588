//! Drives the state machine with arbitrary bytes.

pub mod agreements;
pub mod later_build;
pub mod machine;
