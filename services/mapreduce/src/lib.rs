//! MapReduce over the cluster's workers.
//!
//! # The problem
//! Count, search, sort or run users' programs over text that exceeds one machine's memory, on all available processors,
//! while workers join and fail. The output must appear exactly once and complete.
//!
//! # Vocabulary
//! A **job** maps lines, sorts the result, and reduces it. Each **map task** reads **splits** of the input and writes
//! **runs**: sorted lines with a **partition** for each reducer, which stay on the worker's disk. A **reduce task** merges
//! one partition of all runs and writes one output file.
//!
//! # How a job flows
//! ```text
//!   submit  ──▶ record ──▶ coordinator: stateless, runs on one node at a time
//!                             │ tasks for workers              ▲ what they have committed
//!                             ▼                                 │
//!                 plan ──▶ map, map, … ──▶ reduce, reduce, … ──▶ finish: rename the files
//!                           │ runs on disk     ▲
//!                           └──────────────────┘ from the disk, or by HTTP from another machine
//! ```
//! A task's output counts once it is committed by a transaction that is fenced by the task's claim. Of two attempts one
//! wins, and the other's files are never published. Map output that is lost with a worker is computed again.
//!
//! # Example
//! ```no_run
//! # async fn example(client: client::Client) -> Result<(), client::Error> {
//! use service_mapreduce::{Job, Map, MapReduceClient, Reduce};
//! let job = Job::new(Map::Words, Some(Reduce::Count), vec!["/srv/books".to_owned()], "/srv/words");
//! let ended = MapReduceClient::new(&client).run(None, &job).await?;
//! println!("{}: {}", ended.id, ended.state.word());
//! # Ok(())
//! # }
//! ```
//!
//! # What is missing
//! - Workers must see local input and output under the same paths. With `files://` they need not, but a task is not placed
//!   near the chunks that it reads.
//! - Reducers start only after all map tasks are done.

mod command;
mod compat;
mod coordinator;
mod engine;
mod executor;
mod extension;
mod input;
mod job;
mod jobs;
mod json_bytes;
mod page;
mod pinned_input;
mod record;
mod routes;
mod run_store;
mod scheduling;
mod service;
mod skipped;
mod store;

pub use command::JobUploadFiles;
pub use executor::executors;
pub use extension::TokenizerOptions;
pub use job::{Job, Map, Reduce};
pub use jobs::{JobStatus, MapReduceClient, PhaseProgress};
pub use record::JobState;
pub use service::{MapReduceService, service};
pub use service_work_engine::LOOPBACK;

#[doc(hidden)]
pub use compat::*;

/// The space that stores jobs, which is also the service's name.
pub const SPACE: &str = "mapreduce";
