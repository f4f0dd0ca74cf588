//! The simulator's second mode: nodes with all services, under wrong clocks and pauses.
//!
//! ```text
//!   seed ─▶ plan ─▶ model: workloads, checks ─▶ cluster ─▶ network ─▶ doors, routes ─▶ services ─▶ node
//!                     └─▶ faults ─▶ machine: a runtime and a wall clock for each node
//! ```
//! The crate `service-model` has the workloads, the schedule of faults and the checks, which `tests/faults` runs against
//! real processes. This module supplies the cluster.
//!
//! A run needs a process that `seal.c` has sealed. Code that uses real sockets fails there instead of reaching a host at a
//! simulated address: gossip, active health checks and the balancer's connections to backends are not simulated. Neither
//! are crashes, partitions, tokens and TLS.

mod catalog;
mod cluster;
#[cfg(test)]
mod in_process_tests;
mod machine;
#[cfg(test)]
mod members_tests;
mod network;
mod node;
mod site;
mod worker;

pub use machine::PauseKind;

use crate::plan::{Stream, seed_of};
use crate::report::{Check, Report, Tally, Violations};
use crate::run::on_own_thread;
use crate::trace::Trace;
use cluster::{Records, ServiceCluster};
use machine::{Lockstep, Machine};
use service_model::{Cluster, Plan};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::{Instant, sleep};

/// In the environment of a process that is sealed; see `seal.c`.
pub const SEALED: &str = "SIMULATION_SEALED";

/// What the real clocks of a sealed process show.
const SEALED_TIME: Duration = Duration::from_secs(1_000_000_000);

/// One of so many seeds has five nodes, the others have three.
const FIVE_NODES_EVERY: u64 = 4;

/// By default, one of so many seeds has freezes. The others have none, so that they can check schedules.
const FREEZES_EVERY: u64 = 3;

/// How long listeners and tasks may take to run again after the last fault: twice the host's longest restart delay.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What to run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Decides everything else.
    pub seed: u64,
    /// For how long faults happen. The longest pause is half of it, and at most 60 s.
    pub duration: Duration,
    /// Each pause is of one of these kinds. If there are none, the seed chooses them.
    pub pause_kinds: Vec<PauseKind>,
}

/// Runs `scenario`, and prints every event if `prints_trace`.
///
/// # Errors
/// Where the duration is too short for the model, the process is not sealed, no thread or runtime can be had, or the model panics.
pub fn run(scenario: Scenario, prints_trace: bool) -> io::Result<Report> {
    if scenario.duration < Plan::DURATION_MIN {
        return Err(io::Error::other(format!(
            "services need a duration of at least {:?}",
            Plan::DURATION_MIN
        )));
    }
    if !is_sealed() {
        return Err(io::Error::other(format!(
            "services are simulated only with seal.c linked in and {SEALED} set"
        )));
    }
    on_own_thread(move || {
        let node_count = if scenario.seed.is_multiple_of(FIVE_NODES_EVERY) { 5 } else { 3 };
        let lockstep = Lockstep::new(node_count)?;
        Ok(lockstep.run(simulate(scenario, lockstep.machines(), prints_trace))?)
    })
}

#[expect(clippy::disallowed_methods, reason = "this asks whether the machine's clock was replaced")]
fn is_sealed() -> bool {
    SystemTime::now() == UNIX_EPOCH + SEALED_TIME
}

async fn simulate(scenario: Scenario, machines: Vec<Machine>, prints_trace: bool) -> Report {
    let seed = scenario.seed;
    raftstore::seed(seed_of(seed, Stream::Product, 0));
    let records = Records {
        trace: Trace::new(prints_trace),
        violations: Violations::default(),
        faults: Tally::default(),
    };
    let checked = exercise(scenario, machines, &records).await.unwrap_or_else(|error| {
        records.violations.add(Check::Verdict, error.to_string());
        BTreeMap::new()
    });
    let (hash, events) = records.trace.hash();
    Report {
        seed,
        trace_hash: format!("{hash:016x}"),
        events,
        faults: records.faults.counts(),
        checked,
        simulated_ms: records.trace.now_ns() / 1_000_000,
        violations: records.violations.list(),
        ..Report::default()
    }
}

/// Starts the cluster and runs the model against it. Returns how many checks of each kind the model made.
async fn exercise(
    scenario: Scenario,
    machines: Vec<Machine>,
    records: &Records,
) -> Result<BTreeMap<String, u64>, service_host::Failure> {
    let Scenario { seed, duration, pause_kinds } = scenario;
    let pause_kinds = match (pause_kinds.is_empty(), seed.is_multiple_of(FREEZES_EVERY)) {
        (false, _) => pause_kinds,
        (true, true) => vec![PauseKind::Freeze],
        (true, false) => vec![PauseKind::Stop, PauseKind::Suspend],
    };
    let plan = Plan::generate(seed, machines.len(), duration);
    records.trace.note(format_args!("{plan}"));
    for (machine, offset_ms) in machines.iter().zip(&plan.initial_offsets_ms) {
        machine.set_clock(*offset_ms);
    }
    let cluster = Arc::new(ServiceCluster::start(seed, machines, pause_kinds, records.clone()).await?);
    site::publish(cluster.client(0)).await?;
    records.trace.note(format_args!("the model starts"));
    let report = service_model::run(cluster.clone(), &plan).await?;
    for violation in &report.violations {
        let check = if violation.is_too_few_checks { Check::Coverage } else { Check::Services };
        records.violations.add(check, violation.to_string());
    }
    check_recovery(&cluster, &records.violations).await;
    Ok(report.checked)
}

/// Every listener and task must run again once the faults are over, including those that no workload uses.
async fn check_recovery(cluster: &ServiceCluster, violations: &Violations) {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while !cluster.failed_parts().is_empty() && Instant::now() < deadline {
        sleep(RECOVERY_POLL_INTERVAL).await;
    }
    for (node, part) in cluster.failed_parts() {
        let (service, name, failure) = (part.service, part.name, part.last_failure.unwrap_or_default());
        violations.add(Check::Rest, format!("{service}/{name} keeps failing on {node}: {failure}"));
    }
}
