//! Tests programs that speak Maelstrom's protocol: `flotilla lab test broadcast --loss 0.2 -- ./my-node`.
//!
//! A *node* is a copy of the student's program, which reads and prints JSON messages. *Clients* send it the requests
//! of a *workload*, *services* offer it storage, and the *network* delays, loses, duplicates and cuts off what nodes
//! send each other. The clients' *history* is then judged: a *verdict* is a pass, a *violation* with the operations
//! that demonstrate it, or undecided.
//!
//! ```text
//!  schedule ─▶ phases ◀─▶ workload             node processes
//!                │                                   ▲ │
//!                ▼                                   │ ▼
//!             clients ◀────────────────────────────▶ router ◀─▶ network, services
//!                │
//!             history ─▶ grading ─▶ report, diagram
//! ```
//!
//! In the `raft-*` workloads a *scenario* takes the schedule's place: it cuts off whichever node leads, and restarts nodes.
//! A *directed* scenario also holds back, releases and replays single messages, until the order of events tests one rule of Raft.
//!
//! Only `process`, `router`, `phases`, `scenario`, `data_directories` and `output` wait or do I/O.
//!
//! # What is missing
//!
//! - Nodes are not paused, and their clocks are the machine's. Only scenarios restart them, and unsynced writes survive that.
//! - Nodes run in real time. The seed fixes the schedule of requests and partitions and the fate of each link's n-th
//!   message, but not which message is the n-th, nor a request that depends on earlier replies.
//! - There is no sandbox. A node has the user's rights, and one that ignores the end of its input survives a `kill -9`
//!   of the workbench.

mod clients;
mod command;
mod data_directories;
mod diagram;
mod grading;
mod history;
mod message_trace;
mod network;
mod output;
mod phases;
mod process;
mod program;
mod protocol;
mod recording;
mod report;
mod router;
mod scenario;
mod schedule;
mod seed;
mod services;
mod settings;
mod topology;
mod verdict;
mod workload;
mod workloads;

pub use command::{TestArgs, run};
