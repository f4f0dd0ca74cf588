//! What the tests of several crates share. Only dev-dependencies may name it.

pub mod damage;
mod dice;
mod error_codes;
mod generated;
mod markdown;
pub mod memory;
pub mod panics;
mod paths;
pub mod read_back;
mod rounds;
mod wait;

pub use dice::{Dice, printed_seed};
pub use error_codes::assert_code_table;
pub use generated::{assert_generated_page, assert_generated_parts};
pub use markdown::{markdown_cell, markdown_prose};
pub use paths::{in_package, output_folder, profile_folder, read_page};
pub use rounds::{rounds, seed_of, seeds_from_env};
pub use wait::{TEST_TIMEOUT, eventually, eventually_within, in_time, until, until_some};
