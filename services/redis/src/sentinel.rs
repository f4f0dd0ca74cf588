//! Sentinel's protocol at the Redis port: every node is a sentinel, and all name the same live node as the master.
//!
//! Any node serves any command, so the master is only advice. Nodes that disagree cost clients a reconnection and never data,
//! which is why nothing is stored and a failover needs no group's leader.
//!
//! ```text
//!   other nodes ◀── probes ── monitor ──▶ election ──┬──▶ command: SENTINEL
//!                                                    └──▶ events: +switch-master
//! ```

pub(crate) mod command;
mod election;
pub(crate) mod events;
pub(crate) mod monitor;
pub(crate) mod settings;
