//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `WebService`"]
pub use crate::WebService as Web;
