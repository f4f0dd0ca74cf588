//! `flotilla metrics import`: applies the files of Prometheus and Loki to the cluster, and names whatever it cannot apply.
//!
//! ```text
//!   paths ─▶ inputs ─▶ yaml ─┬─▶ rule_groups ──────┐
//!                            ├─▶ scrape_jobs ──────┼─▶ plan: compared with the cluster, checked there ─▶ one request per change
//!                            └─▶ alerting_section ─┘
//! ```
//! Nothing is written before all files are read and checked. Each request replaces one rule file or target, so a run that is
//! interrupted leaves each of them old or new, and the same command completes it. The cluster keeps a *manifest* of what each path
//! has brought, from which the next run learns what to delete.

mod alerting_section;
mod inputs;
mod manifest;
mod plan;
mod rule_groups;
mod scrape_jobs;
#[cfg(test)]
mod tests;
mod yaml;

pub(crate) use inputs::{ImportContents, ReadOptions};
pub(crate) use manifest::add_routes;
pub(crate) use plan::{ClusterContents, ImportChange, ImportPlan, ReceiverOptions};
pub(crate) use yaml::parse_target;
