//! Tasks that workers do: claimed by one at a time, done again when a worker is lost.
//!
//! # The problem
//! Programs are to run on whichever machine has time for them, each once as far as anybody can see, although workers die, are cut
//! off, or are paused and wake up in the belief that a task is still theirs.
//!
//! # Vocabulary
//! A **task** is an [`Order`] and what has become of it; a **job** is all tasks that were handed in under one name. A **worker** is a
//! process with **hands**, one for each kind of task that it can do, and **slots**, one for each that it does at the same time. An
//! **attempt** is one worker's turn at a task; its **claim** is a key that goes with the worker's lease.
//!
//! # How a task gets done
//! ```text
//!   hand in ──▶ record, open ──▶ all workers hear of it ──▶ one claims it ──▶ hand works ──▶ record with the result
//!                  ▲                                            │ lease ends: claim gone        │ failed: a pause,
//!                  └────────────────────────────────────────────┴──────────────────────────────┘ until attempts are used up
//! ```
//! Every arrow is one transaction in the job's shard, and what a worker writes about a task rests on its claim: once that is gone,
//! nothing that it still sends takes effect. [`Turn::transaction`] lends the same condition to whatever else an attempt writes.
//!
//! # Example
//! ```no_run
//! # async fn example(client: client::Client) -> Result<(), client::Error> {
//! use service_work::{Order, Orders, State};
//! let orders = Orders::new(&client);
//! let what = serde_json::json!({ "command": ["echo", "hello"] });
//! orders.hand_in(&[Order::new("greetings", "first", "program", what)]).await?;
//! let mut known = orders.look("greetings").await?;
//! while !known.iter().all(|task| task.state.is_over()) {
//!     known = orders.changed("greetings", &known).await?;
//! }
//! assert!(matches!(known[0].state, State::Done { .. }));
//! # Ok(())
//! # }
//! ```
//!
//! # What is missing
//! - A worker that is ended by SIGKILL leaves its programs running. They lose their tasks with its lease.
//! - Tasks do not wait for others: whoever hands them in does.

mod attempt;
mod claim;
mod clock;
pub mod command;
mod encoding;
mod environment;
mod fence;
mod files;
mod following;
mod full_disk;
mod hand;
pub mod html;
mod job_watch;
mod journal;
mod laying;
mod names;
mod order;
mod orders;
mod output;
mod page;
mod piece;
mod program;
mod queue;
mod record;
mod roster;
mod routes;
mod service;
mod shebang;
mod summary;
mod tenure;
mod time_limit;
mod turn;
mod workdir;
mod worker;

pub use encoding::{InvalidText, TextEncoding};
pub use environment::Environment;
pub use fence::Fence;
pub use full_disk::name_full_directory;
pub use hand::{Hand, HandFactory, LOOPBACK, Trouble, is_permanent};
pub use job_watch::{JobSubscription, JobWatch};
pub use order::{Known, Order, Sent, State};
pub use orders::{Job, Orders, Present};
pub use output::{Line, Output, OutputPosition, Truncation};
pub use page::output_section;
pub use piece::Stream;
pub use program::Program;
pub use roster::{Roster, WaitReason, WorkerStatus};
pub use routes::output_response;
pub use service::{Work, service};
pub use shebang::shebang_problem;
pub use time_limit::time_limit;
pub use turn::{Cause, Turn};
pub use workdir::WORKDIR_VARIABLE;
pub use worker::{Worker, WorkerConfig};

/// The space in which tasks are, which is also the service's name.
pub const SPACE: &str = "work";
