//! Scrapes targets. A **target** is a stored definition; each of its addresses or registered instances is an **endpoint**.
//!
//! ```text
//!   targets/NAME ──┬──▶ endpoints ──▶ assigned to one node ──▶ a task each: fetch ──▶ record ──▶ queue
//!   the registry ──┘                        ▲
//!   scrapers/NODE, each on a lease ─────────┘
//! ```
//! All nodes compute the same assignment. While their views differ, two may scrape an endpoint; they then give its samples the
//! same times, so nothing counts twice.

mod address;
mod assignment;
mod endpoint;
mod fetch;
mod health;
mod job;
mod page_parser;
mod page_rules;
mod prometheus;
mod recorder;
mod relabel;
mod routes;
mod runner;
mod schedule;
mod status;
mod target;
mod totals;

pub(crate) use assignment::run_scraper;
pub(crate) use fetch::FetchedPage;
pub(crate) use job::{check_mistakes, check_target};
pub(crate) use recorder::ScrapeRecorder;
pub(crate) use relabel::{LabelList, RelabelConfig, RelabelRules};
pub(crate) use routes::{add_routes, find_problems};
pub(crate) use schedule::ScrapeSchedule;
pub(crate) use target::{TARGET_NAME_BYTES_MAX, is_target_name_letter};

use service_host::Automation;

pub(crate) const SCRAPES: Automation = Automation::new("scrapes", crate::SPACE, target::TARGETS);
