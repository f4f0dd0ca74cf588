//! What clients are promised, held against real processes on a machine that misbehaves.
//!
//! # The problem
//! A store that is correct in a simulator still meets the kernel, the C library, the disk's and the network's
//! own ways of failing. So several `flotilla server` processes run here, clients work on a few dozen keys, a
//! *nemesis* kills, stops, cuts off, fills, slows and misleads the processes, and at the end a checker says
//! whether any client saw what a correct store could not have shown.
//!
//! # Vocabulary
//! The terms are Jepsen's. The **workload** is the clients' operations; the record of their requests and replies is the
//! **history**. A **fault** has a kind, a victim and a duration; the **schedule** is the list of all faults
//! of a run, drawn from its seed before the run begins; the **nemesis** inflicts them. A **process** is one
//! life after another of one node. A **finding** is anything that must not be: a key whose history has no
//! order, an append that was acknowledged and is gone, a process that ended without a reason, a cluster that
//! does not heal.
//!
//! ```text
//!  seed ──▶ schedule ──▶ nemesis ──▶ processes, network, disks, clocks, operators' changes
//!                                        ▲
//!           workload ── calls ───────────┘
//!               └────▶ journal (history.jsonl) ──▶ verdict: each key ──▶ report, exit status
//! ```
//!
//! [`run_services`] is a second kind of run: all services under wrong clocks and pauses, checked by `service-model`.
//! [`count_elections`] is a third: no node fails, so none should lose its leadership.
//!
//! Processes, proxies, small disks and the shim come from the harness in `tests/src`; this crate decides what happens to them.
//!
//! # What it must never do
//! End, unmount or reconfigure anything that it did not start, mount or make itself. All of that is undone
//! when [`run`] is over or dropped; only the proxies last as long as the runtime.
//!
//! # What is missing
//! - The seed repeats the schedule, not what the machine does at the same time.
//! - SIGKILL leaves the system's page cache as it is: bytes that were never synced survive here. Losing them
//!   is the simulator's business.
//! - Where the kernel has no netem, a slow link is one of little bandwidth. The faults of [`Kind::PARTIAL`] need proxies.

mod admin;
mod agreed;
mod calls;
mod capabilities;
mod election_soak;
mod field;
mod journal;
mod nemesis;
mod network;
mod node;
mod options;
mod partial;
mod report;
mod run;
mod schedule;
mod services;
mod verdict;
mod workload;

pub use calls::Reads;
pub use election_soak::{ElectionCounts, count_elections};
pub use options::{NetworkChoice, Options, REST_MAX};
pub use report::Report;
pub use run::run;
pub use schedule::{Fault, Kind, Schedule, Victim};
pub use services::run_services;
