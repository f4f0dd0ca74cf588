//! Whole Raft groups on the simulated disk and network, in virtual time.
//!
//! Each test runs its nodes on one thread under tokio's paused clock: a minute of elections and crashes takes a fraction of
//! a second and is reproducible from its seed. Every replica runs a [`journal::Journal`], which reports each command that it
//! applies or loads to its group's [`truth::Truth`]: any test fails if two replicas hold different commands at the same
//! ordinal. The replies to clients are recorded there too, and [`cluster::Cluster::check`] compares them with the
//! applied commands.
//!
//! Rows of the scorecard that take long run a few rounds by default; `FLOTILLA_FULL_ROUNDS=1` runs them all.
//! `FLOTILLA_SEED_OFFSET=n` adds n to every seed: other runs of the same tests.

#![expect(clippy::unwrap_used, reason = "in a test, a panic is the answer")]

mod agreement;
mod cluster;
mod continuity;
mod crash_points;
mod determinism;
mod disk_faults;
mod dropping;
mod elections;
mod failover;
mod flow_control;
mod formation;
mod full_disks;
mod giving_way;
mod hanging_reads;
mod hazards;
mod incarnations;
mod journal;
mod laggards;
mod leadership_queries;
mod low_memory;
mod many_groups;
mod membership;
mod panics;
mod partial_failures;
mod persistence;
mod power;
mod quiescence;
mod shrinking;
mod slow_syncs;
mod snapshots;
mod stopping;
mod tail_cache;
mod truth;
