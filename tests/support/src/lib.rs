//! What the tests of several crates share. Only dev-dependencies may name it.

#[cfg(feature = "hostile")]
pub mod damage;
#[cfg(feature = "fake-cluster")]
pub mod fake_cluster;
#[cfg(feature = "hostile")]
pub mod memory;
pub mod panics;
#[cfg(feature = "hostile")]
pub mod read_back;
