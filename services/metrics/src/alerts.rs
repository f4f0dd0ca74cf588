//! Alert rules: their evaluation, and notifications by webhook and topic.
//!
//! ```text
//!   rules/NAME ──▶ evaluation ──▶ machine ──┬──▶ alerts/states/NAME          (one transaction)
//!                  (PromQL)                 └──▶ alerts/outboxes/NAME/HASH ──▶ delivery ──▶ webhook or topic
//! ```
//! The driver runs an evaluation for each rule and a delivery for each outbox, on the node that maintains the series store.
//! Two nodes may both do so for some seconds. Every write is conditional on what its node read, so a change of state is
//! queued once, and an outbox is emptied in order.
//!
//! # What is missing
//! Silences, inhibition, routing by label, recording rules, and headers for webhooks.

mod delivery;
mod draft;
mod driver;
mod evaluation;
mod machine;
mod message;
mod outbox;
mod page;
mod prometheus;
mod records;
mod report;
mod routes;
mod rule;
mod status;
mod summary;

pub(crate) use draft::RuleDryRunReport;
pub(crate) use driver::run_alerts;
pub(crate) use page::console_page;
pub(crate) use report::{ActiveAlert, AlertList, AlertPhase};
pub(crate) use routes::{RuleList, TestReport, add_routes};
pub(crate) use rule::{Rule, RuleDuration};
