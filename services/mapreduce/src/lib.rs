//! MapReduce over the cluster's workers.
//!
//! # The problem
//! Text that is larger than one machine's memory is to be counted, searched, sorted, or put through people's own programs, on
//! all processors there are, while workers come and die; and what comes out is to be there once and whole.
//!
//! # Vocabulary
//! A **job** maps lines, sorts what comes out, and reduces it. A **part** of the input is what one **map task** reads; its output
//! is **runs**, sorted lines with a **partition** for each reducer, which stay on the worker's disk. A **reduce task** merges one
//! partition of all runs and writes one file of the output.
//!
//! # How a job flows
//! ```text
//!   hand in ──▶ record ──▶ coordinator: a task of one node at a time, which remembers nothing
//!                             │ orders to workers               ▲ what they have committed
//!                             ▼                                 │
//!                 plan ──▶ map, map, … ──▶ reduce, reduce, … ──▶ finish: files get their names
//!                           │ runs on disk     ▲
//!                           └──────────────────┘ from the disk, or by HTTP from another machine
//! ```
//! What a task has made counts once a transaction says so that rests on the task's claim: of two attempts one wins, and the files
//! of the other are never named. What is lost with a worker is mapped again.
//!
//! # Example
//! ```no_run
//! # async fn example(client: client::Client) -> Result<(), client::Error> {
//! use service_mapreduce::{Job, Jobs, Map, Reduce};
//! let job = Job::new(Map::Words, Some(Reduce::Count), vec!["/srv/books".to_owned()], "/srv/words");
//! let ended = Jobs::new(&client).run(None, &job).await?;
//! println!("{}: {}", ended.id, ended.state.word());
//! # Ok(())
//! # }
//! ```
//!
//! # What is missing
//! - Workers must see the input and the output under the same paths: there is no file system of the cluster's own.
//! - Reducers begin once all is mapped.

mod command;
mod coordinator;
mod course;
mod depot;
mod engine;
mod extension;
mod hands;
mod input;
mod job;
mod jobs;
mod page;
mod raw;
mod record;
mod routes;
mod service;
mod skipped;
mod store;

pub use command::JobFiles;
pub use extension::WordRules;
pub use hands::hands;
pub use job::{Job, Map, Reduce};
pub use jobs::{Jobs, Seen, Share};
pub use record::State;
pub use service::{MapReduce, service};
pub use service_work::LOOPBACK;

/// The space in which jobs are, which is also the service's name.
pub const SPACE: &str = "mapreduce";
