//! What belongs where: shards to groups, replicas to nodes, leaders to replicas.
//!
//! Pure, deterministic functions that know neither epochs nor moves in flight, so every replica of the controller computes
//! the same placement. Each starts from the current placement and changes as little as possible.

mod leaders;
mod replicas;
mod shards;

pub use leaders::{Candidates, leaders};
pub use replicas::{Site, place};
pub use shards::{Held, assign, quotas};
