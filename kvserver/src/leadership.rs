//! Moves leadership away from a slow or badly connected node, or to the node that an operator names.
//!
//! ```text
//!  monitor ── probes the voters of its groups once a second ──▶ latency ──▶ policy ──▶ transfer: a slow leader steps down
//!          ├──▶ distance ──▶ the controller, which prefers leaders near their quorum
//!          └──▶ links ──▶ watchdog: a leader that its followers cannot write through steps down at once
//!  stall_monitor, at a node whose forwarded requests wait ── ReportCongestion ──▶ the leader ──▶ transfer
//!  operator ──▶ any node ── Acquire ──▶ the named node ── Release ──▶ the leader ─────▶ transfer
//!  membership driver ── may the preferred node have its group back? ──▶ policy
//! ```
//!
//! All state is in memory and only decides when a leader gives way. Safety depends on none
//! of it: a transfer is an election, and a quorum confirms every read. Nodes of an earlier build refuse the service,
//! and a slow leader never chooses them as successors.

mod distance;
mod latency;
mod links;
mod message;
pub(crate) mod monitor;
mod policy;
pub(crate) mod stall_monitor;
pub(crate) mod transfer;
pub(crate) mod watchdog;

pub(crate) use message::LEADERSHIP_SERVICE;
