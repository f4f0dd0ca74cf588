//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `PubSubService`"]
pub use crate::PubSubService as PubSub;
