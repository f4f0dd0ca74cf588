//! A distributed cron: each due time is decided exactly once, despite node failures and clock changes.
//!
//! # The problem
//! cron runs on one machine and forgets what was due while that machine was down. Several machines with the same crontab run
//! every job several times.
//!
//! # Vocabulary
//! A **schedule** defines due times and a **target** to execute. Each due time yields a **run**: a job of `service_work`,
//! which provides workers, retries, timeouts and logs. A run is named after its due time, so submitting it twice is
//! idempotent. A schedule's **state** is a key that records up to when all times are decided, and which runs have not ended.
//! Its **timeline** keeps that state correct when the cluster's agreed wall time steps.
//!
//! # How a time becomes a run
//! ```text
//!   it is time ──▶ decide (pure) ──▶ state: one transaction ──▶ job submitted, as long as the state says so ──▶ worker
//!                     ▲                                                                                          │
//!                     └───────────────────── ended: notices, followers, then the state without it ◀──────────────┘
//! ```
//! If a node dies at any arrow, another resumes from the stored state.
//!
//! # What is missing
//! - Programs have effects outside the cluster. If a worker is lost during a run, the program's progress is unknown, so it
//!   is retried only if the schedule has `retries`.

mod clock;
mod command;
mod crontab;
mod definition;
mod driver;
mod hands;
mod model;
mod page;
mod peers;
mod preview;
mod routes;
mod schedule;
mod status;
mod store;
mod timeline;
mod times;

pub use crontab::{CronJob, Crontab, Diagnostic, Format};
pub use definition::ApplyOutcome;
pub use model::{Ended, Ending, Outcome, Run, State};
pub use page::{next_time, outcome, what, when};
pub use preview::{Change, Preview};
pub use schedule::{Message, Missed, Overlap, Program, Request, Schedule, Target};
pub use status::{ActiveRun, RunPhase, RunStatus, Status};
pub use store::{Known, SPACE, Schedules};
pub use times::When;

use service_cli::{CliCommand, Group};
use service_host::{Host, Page, Parts, Service, Task};
use std::sync::Arc;

/// Creates the service for the binary's catalog.
pub fn service() -> impl Service {
    Scheduling
}

/// The scheduler service.
#[derive(Clone, Copy, Debug)]
pub struct Scheduling;

impl Service for Scheduling {
    fn name(&self) -> &'static str {
        SPACE
    }

    fn description(&self) -> &'static str {
        "Starts scheduled jobs, which workers run."
    }

    fn requires(&self) -> &'static [&'static str] {
        &[service_work::SPACE, service_mapreduce::SPACE]
    }

    fn reaches_all_keys(&self) -> bool {
        true
    }

    fn commands(&self) -> Vec<CliCommand> {
        vec![CliCommand::new("schedule", Group::Jobs, "Run jobs at set times, like cron", command::run)]
    }

    fn parts(&self, _host: &Host) -> Parts {
        let shared = Arc::new(driver::NodeState::default());
        let (for_runs, for_requests) = (shared.clone(), shared);
        let runs = move |host| driver::drive(host, for_runs.clone());
        let requests = move |host| driver::do_requests(host, for_requests.clone());
        Parts::new()
            .routes(routes::routes())
            .task(Task::on_every_node("runs", runs))
            // A restart would fail the requests in flight. The worker's leases decide whether it keeps them after a pause.
            .task(Task::on_every_node("requests", requests).surviving_pauses())
            .page(Page::new("Schedule", page::page))
    }
}
