//! A task queue for workers: one worker claims a task at a time, and another retries it if that worker is lost.
//!
//! # The problem
//! Programs must run on whichever machine has capacity, and take effect once in the cluster, even though workers die, are
//! partitioned, or wake from a pause and assume that they still hold a task.
//!
//! # Vocabulary
//! A **task** is a [`TaskSpec`] and its state; a **job** is all tasks that were submitted under one name. A **worker** is a
//! process with **executors**, one for each kind of task that it runs, and **slots**, one for each concurrent task. An
//! **attempt** is one execution of a task; its **claim** is a key attached to the worker's lease.
//!
//! # How a task gets done
//! ```text
//!   submit  ──▶ record, open ──▶ all workers receive it ──▶ one claims it ──▶  executor  ──▶ record with the result
//!                  ▲                                            │ lease ends: claim gone        │ failed: a pause,
//!                  └────────────────────────────────────────────┴──────────────────────────────┘ until attempts are used up
//! ```
//! Every arrow is one transaction in the job's shard. A worker's writes for a task are conditional on its claim, so none
//! takes effect once the claim is gone. [`AttemptContext::transaction`] applies the same condition to an attempt's other writes.
//!
//! # Example
//! ```no_run
//! # async fn example(client: client::Client) -> Result<(), client::Error> {
//! use service_work::{TaskSpec, TaskState, WorkClient};
//! let work = WorkClient::new(&client);
//! let what = serde_json::json!({ "command": ["echo", "hello"] });
//! work.hand_in(&[TaskSpec::new("greetings", "first", "program", what)]).await?;
//! let mut known = work.look("greetings").await?;
//! while !known.iter().all(|task| task.state.is_over()) {
//!     known = work.changed("greetings", &known).await?;
//! }
//! assert!(matches!(known[0].state, TaskState::Done { .. }));
//! # Ok(())
//! # }
//! ```
//!
//! # What is missing
//! - A worker that is killed by SIGKILL leaves its programs running. They lose their tasks when its lease expires.
//! - Tasks have no dependencies: the submitter must wait between them.

mod attempt;
mod attempt_context;
mod automation;
mod claim;
mod clock;
pub mod command;
mod compat;
mod environment;
mod executor;
mod fence;
mod file_access;
mod files;
mod full_disk;
pub mod html;
mod job_lease;
mod job_watch;
mod key_layout;
mod log_buffer;
mod log_chunk;
mod output;
mod page;
mod preferred_dir;
mod program;
mod queue;
mod record;
mod roster;
mod routes;
mod service;
mod shebang;
mod summary;
mod task;
mod task_cache;
mod time_limit;
mod topic_url;
mod work_client;
mod work_dir;
mod worker;

pub use attempt_context::{AttemptContext, StopCause};
pub use automation::JOB_AUTOMATION;
pub use client::files::{FileClient, FileVersion};
pub use common::text::{InvalidTextError, TextEncoding};
pub use environment::ProgramEnvironment;
pub use executor::{AttemptError, ExecutorFactory, LOOPBACK, TaskExecutor, is_permanent};
pub use fence::WriteFence;
pub use file_access::check_file_access;
pub use full_disk::add_full_disk_path;
pub use html::render_output;
pub use job_watch::{JobChangeNotifier, JobSubscription};
pub use log_chunk::OutputStream;
pub use output::{AttemptOutput, LogLine, MissingOutputPart, OutputPosition};
pub use preferred_dir::WORKDIR_VARIABLE;
pub use program::ProgramExecutor;
pub use roster::{WaitReason, WorkerRoster, WorkerStatus};
pub use routes::output_response;
pub use service::{WorkService, service};
pub use shebang::shebang_problem;
pub use task::{TaskInfo, TaskSpec, TaskState, UploadedFile};
pub use time_limit::wait_for_time_limit;
pub use topic_url::{TopicUrl, UndeliveredRevisions};
pub use work_client::{JobSummary, RegisteredWorker, WorkClient};
pub use worker::{Worker, WorkerConfig};

#[doc(hidden)]
pub use compat::*;

/// The space that stores tasks, which is also the service's name.
pub const SPACE: &str = "work";
