//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `AffinityKey`"]
pub use crate::AffinityKey as Key;
#[deprecated = "use `BalancerService`"]
pub use crate::BalancerService as Balance;
#[deprecated = "use `BalancingAlgorithm`"]
pub use crate::BalancingAlgorithm as Choice;

#[deprecated = "use `ConfigRevisionStore`"]
pub type Revisions = crate::ConfigRevisionStore;
