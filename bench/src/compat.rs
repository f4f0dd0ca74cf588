//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `BenchOutcome`"]
pub use crate::BenchOutcome as Ended;

#[deprecated = "use `CoordinationArgs`"]
pub type AgreeArgs = crate::CoordinationArgs;

#[deprecated = "use `set_credentials`"]
pub fn introduce(credentials: client::Credentials) {
    crate::set_credentials(credentials)
}
