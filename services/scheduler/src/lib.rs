//! Work at its time: each time is decided once, whatever becomes of nodes and clocks.
//!
//! # The problem
//! cron runs on one machine, and what was due while that machine was down is forgotten. Several machines with the same table run
//! everything several times.
//!
//! # Vocabulary
//! A **schedule** says when something is due and what is done then, its **target**. What is due at one time is a **run**: a job of
//! `service_work`, which has workers, tries again, bounds time and keeps logs. Its name is the time, so that handing it in twice is one
//! run. The **state** of a schedule is a key that says until when everything is decided, and which runs have not ended. Its **timeline** keeps that
//! state right when the cluster's agreed wall time steps.
//!
//! # How a time becomes a run
//! ```text
//!   it is time ──▶ decide (pure) ──▶ state: one transaction ──▶ job handed in, as long as the state says so ──▶ worker
//!                     ▲                                                                                          │
//!                     └───────────────────── ended: notices, followers, then the state without it ◀──────────────┘
//! ```
//! A node that dies at any arrow leaves a state from which another goes on.
//!
//! # What is missing
//! - Programs have effects beyond the cluster. Where their worker is lost in the middle, nobody knows how far they came: they are tried
//!   again only where the schedule has `retries`.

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

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    Scheduling
}

/// The service.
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
