//! One description of a job, run over what lies there, every few seconds over what is new, or record by record.
//!
//! # The problem
//! The same question is asked of yesterday's log and of what happens now, and written twice the answers drift apart. Here one
//! description has both, and a stream that crashed at any moment comes to what a batch over the same records comes to.
//!
//! # Vocabulary
//! A **record** is a message, a key's value or a line. Records are gathered in **groups** by their key, and in **windows** by their
//! time; what a group has come to in a window is a **cell**. The **watermark** says up to which time no more records are expected. A
//! **layer** is what was made of one reading of the source: a batch, or what came since.
//!
//! # How records become results
//! ```text
//!   topic, keys, files ──▶ map ──▶ run ──▶ machine: cells, windows, watermark
//!        ▲                          │
//!        │ position                 ▼ one transaction, which rests on the attempt's claim
//!        └──────────────── position + cells + results ──▶ keys
//!                                           └──▶ outbox ──▶ topic by stamp, file by length
//! ```
//! `machine` and `run` are pure: no clock, no cluster. Where a commit does not hold, or nobody knows whether it did, the run is given
//! up, and another one goes on from what is there.
//!
//! # Example
//! ```
//! # use service_stream::Description;
//! let description = Description::parse(r#"
//!     name = "sales"
//!     key = "customer"
//!     source = { topic = "orders" }
//!     aggregate = { orders = "count", total = "sum amount" }
//!     sink = { keys = "sales/" }
//! "#);
//! assert_eq!(description.unwrap().aggregate.len(), 2);
//! ```
//!
//! # What is missing
//! - Joins of two sources, and one job's results as another's source but by a topic or keys.
//! - Parts share groups, not the source: each reads all of it.
//! - A job's state is in its workers' memory, and in one shard.

mod aggregate;
mod amount;
mod clock;
mod command;
mod counts;
mod datum;
mod description;
mod fields;
mod hand;
mod idle;
mod jobs;
mod machine;
mod map;
mod moment;
mod names;
mod page;
mod plan;
mod position;
mod result;
mod routes;
mod run;
mod sink;
mod skipped;
mod source;
mod steps;
mod store;
mod view;
mod window;

pub use description::{Description, MapStep, Names, Sink, Source, WindowWanted};
pub use hand::Streaming;
pub use jobs::{Begun, Glance, Jobs, Pace, Part, Refusal, Shown};
pub use routes::pace;

use service_cli::{CliCommand, Group};
use service_host::{Host, Page, Parts, Service, Task};
use service_work::HandFactory;
use std::any::Any;
use std::sync::Arc;

/// The space in which jobs are, which is also the service's name.
pub const SPACE: &str = "stream";

/// The kind of task that [`Streaming`] does.
pub const KIND: &str = "stream";

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    Streams
}

/// The service.
#[derive(Clone, Copy, Debug)]
pub struct Streams;

impl Service for Streams {
    fn name(&self) -> &'static str {
        SPACE
    }

    fn description(&self) -> &'static str {
        "Coordinates stream processing jobs, which workers run."
    }

    fn requires(&self) -> &'static [&'static str] {
        &[service_work::SPACE]
    }

    fn reaches_all_keys(&self) -> bool {
        true
    }

    fn commands(&self) -> Vec<CliCommand> {
        let run = async |args| command::run(args).await.map_err(|failure| failure.or_exit_code(1));
        vec![CliCommand::new("stream", Group::Jobs, "Process records in batches or as they arrive", run)]
    }

    fn extension(&self) -> Option<Box<dyn Any>> {
        Some(Box::<HandFactory>::new(|_| vec![Arc::new(Streaming)]))
    }

    fn parts(&self, _host: &Host) -> Parts {
        // On one node it would need the space of jobs, which a cluster without any does not have.
        let keep = |host: Host| async move { Jobs::new(host.client()).keep().await };
        Parts::new()
            .routes(routes::routes())
            .task(Task::on_every_node("keep", keep))
            .page(Page::new("Streams", page::page))
    }
}
