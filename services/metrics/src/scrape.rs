//! The routes of scrape targets.

mod prometheus;
mod routes;

pub(crate) use routes::{add_routes, find_problems};

use service_host::Automation;
use service_metrics_definitions::SPACE;
use service_metrics_scrape::TARGETS;

pub(crate) const SCRAPES: Automation = Automation::new("scrapes", SPACE, TARGETS);
