//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `ChatService`"]
pub use crate::ChatService as Chat;
