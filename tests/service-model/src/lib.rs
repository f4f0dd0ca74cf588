//! Workloads for all services under wrong wall clocks and pauses, and the model that checks their histories.
//!
//! # The problem
//! Services expire keys, retain messages, hand out locks and run schedules. None of that may depend on one machine's wall
//! clock, or on what a node knew before it was paused. The same workloads check this on real processes and in the simulator.
//!
//! # Vocabulary
//! A **driver** implements [`Cluster`]: it connects to nodes and injects faults. The [`Plan`] lists a run's clock jumps and
//! pauses, drawn from its seed. A [`Workload`] uses one service through its public protocol and records a **history**. A
//! **checker** is a pure function from a history to violations and to counts of what it checked.
//!
//! ```text
//!  seed ──▶ Plan ──▶ Cluster::inject ──▶ nodes
//!                                          ▲
//!           workloads ── Cluster::connect ─┘
//!               └────▶ histories ──▶ checkers ──▶ Report
//! ```
//!
//! # Soundness
//! A history holds the instants at which the driver sent each request and received its reply, by the driver's monotonic clock.
//! The request took effect between the two; one without a reply may take effect at any later time. A checker reports only what
//! is wrong for every such order, so a slow machine reduces the counts and causes no violation of safety. Liveness has one
//! limit of 60 s. A run that checked too little fails.
//!
//! The crate uses only tokio's clock, seeded randomness and ordered maps, and opens no socket: a simulated run repeats exactly.
//!
//! # What is missing
//! - Nodes do not crash and links do not fail here.
//! - The web server, the balancer, DNS, MapReduce and streams have an end-to-end probe and no model.

mod cluster;
mod context;
mod model;
mod plan;
mod protocol;
mod report;
mod run;
mod timeline;
mod workload;

pub use cluster::{Cluster, Fault, Port, Stream, Workload};
pub use plan::Plan;
pub use report::{Report, Violation};
pub use run::run;
