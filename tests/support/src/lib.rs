//! What the tests of several crates share. Only dev-dependencies may name it.

#[cfg(feature = "hostile")]
pub mod damage;
mod dice;
#[cfg(feature = "fake-cluster")]
pub mod fake_cluster;
#[cfg(feature = "hostile")]
pub mod memory;
pub mod panics;
#[cfg(feature = "hostile")]
pub mod read_back;
mod rounds;
mod wait;

pub use dice::{Dice, printed_seed};
pub use rounds::{rounds, seed_of};
pub use wait::{TEST_TIMEOUT, eventually, eventually_within};
