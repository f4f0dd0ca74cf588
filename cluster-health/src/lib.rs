//! A cluster's health, computed once for `flotilla status`, `doctor`, `top` and the console.
//!
//! ```text
//!   node ── status, map, metrics ──▶ NodeReader ──▶ ClusterHealth::from_statuses ──▶ table, findings, page
//! ```
//! A node serves the documents in [`status`] and [`map`], and a page of [`Metrics`]. A [`NodeReader`] fetches them from
//! any release. [`ClusterHealth`] is a pure function of the statuses; each front end only formats the result.
//!
//! When to read is the caller's choice: a command reads all nodes once, the console polls each at its own pace.

mod health;
pub mod map;
mod metrics;
mod reader;
pub mod status;

pub use health::{ClusterHealth, GroupHealth, GroupState, ReplicaHealth, ResourceShortage};
pub use metrics::{Histogram, Metrics, Sample};
pub use reader::NodeReader;
