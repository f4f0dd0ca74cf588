//! Routes an operation to the replica that answers it.
//!
//! ```text
//!   retry        callers without a session: stamps their writes, retries what is safe to retry
//!     stamps       which stamp each write gets
//!   router       sends each item to its group, here or one hop away, and puts the answers together
//!     routes       which group serves a shard and which node leads it, as far as this node knows
//!     stalls       where forwarded requests wait for long
//!     merge        merges the partial pages of all groups
//!     spaces       what may be done in a space, and how much each holds
//!     shard_traffic  request counts for each shard here
//!   backup       forwards a backup request to one replica
//! ```

mod backup;
mod hot_keys;
mod leader_call;
pub(crate) mod merge;
pub(crate) mod retry;
pub(crate) mod router;
pub(crate) mod routes;
pub(crate) mod shard_traffic;
pub(crate) mod spaces;
mod stalls;
pub(crate) mod stamps;
