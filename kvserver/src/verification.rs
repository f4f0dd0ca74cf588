//! Verifies a group's replicas and compares them: for `flotilla verify`, and before any procedure discards a copy.
//!
//! ```text
//!   any node ─ Begin ─▶ leader ─ log entry ─▶ each replica hashes its state there, reads its disk, and repairs
//!   any node ─ Report ─▶ each replica          the hash of a majority of the voters is the right one
//!   any node ─ Confirm ─▶ a replica that has copied state from another, and has the right hash
//!   any node ─ Rebuild ─▶ a replica with another hash, only on an operator's request
//! ```
//!
//! Only the replicas keep a verification's state, under a random id, so every node can answer for it.

mod discard_guard;
mod message;
mod survey;
mod verifier;

pub(crate) use discard_guard::{DiscardGuard, DiscardPrecondition, DiscardRefusal, Survivors};
pub(crate) use message::VERIFICATION_SERVICE;
pub(crate) use verifier::GroupVerifier;
