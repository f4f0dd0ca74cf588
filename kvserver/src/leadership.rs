//! Moves leadership away from a slow node, or to the node that an operator names.
//!
//! ```text
//!  monitor ── probes the voters of its groups once a second ──▶ latency ──▶ policy ──▶ transfer: a slow leader steps down
//!  operator ──▶ any node ── Acquire ──▶ the named node ── Release ──▶ the leader ─────▶ transfer
//!  membership driver ── may the preferred node have its group back? ──▶ policy
//! ```
//!
//! All state is in memory and only decides when a leader calls [`raftstore::Group::hand_over`]. Safety depends on none
//! of it: a transfer is an election, and a quorum confirms every read. Nodes of an earlier build refuse the service,
//! and a slow leader never chooses them as successors.

mod latency;
mod message;
pub(crate) mod monitor;
mod policy;
pub(crate) mod transfer;

pub(crate) use message::LEADERSHIP_SERVICE;
