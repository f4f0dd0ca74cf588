//! Alerting and recording rules: their evaluation, silences, and notifications by Alertmanager, webhook and topic.
//!
//! A *standalone* rule is a record of its own, and has ranges and absence. The rules of *rule files* have Prometheus' fields and
//! semantics, and run in [groups]. Both kinds share everything after their state machines.
//!
//! ```text
//!   rules/NAME ──────▶ evaluation ─▶ machine ─┐              ┌─▶ the alerts' state            (one transaction)
//!                                             ├─▶ silences ──┼─▶ alerts/outboxes/RULE/HASH ──▶ delivery ──▶ webhook or topic
//!   rule-files/NAME ─▶ groups ────────────────┘              └─▶ queues in memory ──▶ alertmanager
//! ```
//! The driver runs the evaluations and deliveries on the node that maintains the series store. Two nodes may both do so for some
//! seconds. Every write is conditional on what its node read, so a change of state is queued once, and an outbox is emptied in order.
//!
//! # What is missing
//! Inhibition, grouping and routing by label, which Alertmanager does; headers for webhooks; discovery of Alertmanagers, and TLS
//! settings for them.

mod alert_series;
mod alerting;
mod alertmanager;
mod availability;
mod config_routes;
mod context;
mod delivery;
mod draft;
mod driver;
mod evaluation;
mod group_status;
mod groups;
mod machine;
mod message;
mod outbox;
mod page;
mod prometheus;
mod query;
mod records;
mod report;
mod routes;
mod rule;
mod rule_file;
mod silence;
mod silence_routes;
mod status;
mod summary;

pub(crate) use alerting::{AlertingConfig, Alertmanager};
pub(crate) use config_routes::{ConfigWriteEffect, ConfigWriteReport, RuleFileList, RuleFileSummary};
pub(crate) use draft::RuleDryRunReport;
pub(crate) use driver::run_alerts;
pub(crate) use page::console_page;
pub(crate) use query::QueryLanguage;
pub(crate) use report::{ActiveAlert, AlertList, AlertPhase};
pub(crate) use routes::{NamedRule, RuleList, TestReport, add_routes};
pub(crate) use rule::{Rule, RuleDuration};
pub(crate) use rule_file::{GroupRule, RuleFile, RuleGroup};
pub(crate) use silence::{SilencePhase, SilenceRequest, format_matcher};
pub(crate) use silence_routes::{NamedSilence, SilenceList};

use service_host::Automation;

pub(crate) const ALERT_RULES: Automation = Automation::new("alerts", crate::SPACE, records::RULES);
pub(crate) const ALERT_RULE_FILES: Automation =
    Automation::new(ALERT_RULES.name, crate::SPACE, records::RULE_FILES);
pub(crate) const QUEUED_NOTIFICATIONS: Automation =
    Automation::new(ALERT_RULES.name, crate::SPACE, records::OUTBOXES)
        .described_by(|_, _| Some("queued notifications".to_owned()));
