//! Scrapes targets. A **target** is a stored definition; each of its URLs or registered instances is an **endpoint**.
//!
//! ```text
//!   targets/NAME ──┬──▶ endpoints ──▶ assigned to one node ──▶ a task each: fetch ──▶ record ──▶ queue
//!   the registry ──┘                        ▲
//!   scrapers/NODE, each on a lease ─────────┘
//! ```
//! All nodes compute the same assignment. While their views differ, two may scrape an endpoint; they then give its samples the
//! same times, so nothing counts twice.

mod assignment;
mod fetch;
mod recorder;
mod routes;
mod runner;
mod schedule;
mod status;
mod target;

pub(crate) use assignment::run_scraper;
pub(crate) use fetch::FetchedPage;
pub(crate) use recorder::ScrapeRecorder;
pub(crate) use routes::{add_routes, find_problems};
pub(crate) use schedule::ScrapeSchedule;
