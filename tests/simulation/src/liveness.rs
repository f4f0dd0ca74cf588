//! The 5 s rule under a sequence of faults: whenever a majority of a group is healthy, writes and reads of cold values through it succeed
//! within five seconds, whatever happened just before.
//!
//! ```text
//!   seed ─▶ cluster with cold values ─▶ ( fault, mostly at the leader ─▶ timed requests ─▶ heal ─▶ short gap or none ) …
//! ```
//!
//! A fault heals only once its last timed request is answered, so the healing never helps one. Some sequences also have a phase in which
//! all disks sync slowly: the leader must stay, and reads keep their limit. To keep a seed cheap, there is one data group and no history.

mod fault;
mod journal;
mod requests;

use crate::fleet::Fleet;
use crate::partial_faults::OUTAGE_MAX;
use crate::plan::{Plan, Stream, seed_of};
use crate::report::{Check, Report};
use crate::run::on_own_thread;
use crate::trace::Trace;
use fault::NodeFault;
use journal::{LivenessJournal, term_and_leader};
use raftstore::{LinkConfig, RaftConfig, StorageConfig};
use rand::RngExt;
use rand::rngs::StdRng;
use requests::TimedRequests;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::sleep;

const FAULT_COUNT: RangeInclusive<u32> = 3..=5;
const FAULT_MS: RangeInclusive<u64> = 2_000..=8_000;

/// The gaps between two faults. In the longest, the group falls asleep.
const GAPS_MS: [u64; 6] = [0, 0, 0, 200, 1_000, 3_000];

/// By then a new cluster's group is led by its preferred node.
const SETTLE_TIME: Duration = Duration::from_secs(8);

const SLOW_SYNC_MS: RangeInclusive<u64> = 1_000..=3_000;
const SLOW_PHASE: Duration = Duration::from_secs(10);

/// A write may wait for the batch before it, and each of the two for a sync in progress and for its own.
const SYNCS_PER_WRITE_MAX: u32 = 4;

/// Runs a seed, and prints every event if it `prints`.
///
/// # Errors
/// If the thread or the runtime cannot be created.
pub fn run(seed: u64, prints: bool) -> std::io::Result<Report> {
    on_own_thread(move || {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        Ok(runtime.block_on(simulate(seed, prints)))
    })
}

/// The default timeouts, and no memory for values. Even seeds cache so little of the log that a lagging follower gets it from disk.
fn plan(seed: u64) -> Plan {
    let (drawn, storage) = (Plan::new(seed, Duration::ZERO), StorageConfig::default());
    let tail_bytes_max = if seed.is_multiple_of(2) { 1 << 10 } else { storage.tail_bytes_max };
    Plan {
        groups: 1,
        newcomer: false,
        value_memory_bytes: Some(0),
        link: LinkConfig { reset_probability: 0.0, ..drawn.link },
        raft: RaftConfig::default(),
        storage: StorageConfig { tail_bytes_max, ..storage },
        ..drawn
    }
}

async fn simulate(seed: u64, prints: bool) -> Report {
    raftstore::seed(seed_of(seed, Stream::Product, 0));
    let trace = Trace::new(prints);
    let fleet = Fleet::new(plan(seed), &trace);
    let (journal, requests) = (LivenessJournal::new(&trace), TimedRequests::new(&fleet));
    let sequence = FaultSequence { fleet: &fleet, journal: &journal, requests: &requests };
    let result = tokio::select! {
        biased;
        result = Box::pin(sequence.run()) => result,
        () = fleet.clone().monitor(|fleet| journal.observe_leader(fleet)) => unreachable!("the monitor never ends"),
    };
    if let Err(what) = result {
        journal.note(&what);
        fleet
            .violations
            .add(Check::Liveness, format!("repeat with --liveness --seed {seed}{}", journal.text()));
    }
    let ((hash, events), (operations, answered)) = (trace.hash(), requests.counts());
    Report {
        seed,
        trace_hash: format!("{hash:016x}"),
        events,
        operations,
        answered,
        faults: fleet.tally.counts(),
        simulated_ms: trace.now_ns() / 1_000_000,
        violations: fleet.violations.list(),
        ..Report::default()
    }
}

struct FaultSequence<'a> {
    fleet: &'a Fleet,
    journal: &'a LivenessJournal,
    requests: &'a TimedRequests,
}

impl FaultSequence<'_> {
    async fn run(&self) -> Result<(), String> {
        let preferred_leader = self.start_cluster().await?;
        let mut rng = Stream::Faults.rng(self.fleet.plan.seed, 0);
        let count = rng.random_range(FAULT_COUNT);
        // A third of the sequences have that phase.
        let slow_phase_before = rng.random_range(0..3 * count);
        for number in 0..count {
            if number == slow_phase_before {
                self.slow_all_syncs(preferred_leader, Duration::from_millis(rng.random_range(SLOW_SYNC_MS)))
                    .await?;
            }
            self.inflict_fault(&mut rng).await?;
            sleep(Duration::from_millis(GAPS_MS[rng.random_range(0..GAPS_MS.len())])).await;
        }
        self.check_all_nodes().await
    }

    /// Returns the leader.
    async fn start_cluster(&self) -> Result<u64, String> {
        for node in self.fleet.nodes() {
            self.fleet.start_or_lose(node).await;
        }
        self.fleet.wait_until_all_ready().await;
        self.requests.write_cold_values().await?;
        sleep(SETTLE_TIME).await;
        let leader = term_and_leader(self.fleet).1.ok_or("the new cluster has no leader")?;
        let stats = self.fleet.node(leader).value_stats();
        if stats.cold_bytes == 0 || stats.memory_bytes > 0 {
            return Err(format!("the values have not left the memory of n{leader}: {stats:?}"));
        }
        Ok(leader)
    }

    async fn check_all_nodes(&self) -> Result<(), String> {
        self.requests.write_and_read(&self.fleet.nodes(), Duration::ZERO, OUTAGE_MAX).await
    }

    async fn inflict_fault(&self, rng: &mut StdRng) -> Result<(), String> {
        let Self { fleet, journal, requests } = *self;
        let mut healthy = fleet.nodes();
        let (any, hits_leader) = (healthy[rng.random_range(0..healthy.len())], rng.random_bool(0.8));
        let victim = term_and_leader(fleet).1.filter(|_| hits_leader).unwrap_or(any);
        healthy.retain(|node| *node != victim);
        let (fault, length) = (NodeFault::draw(rng), Duration::from_millis(rng.random_range(FAULT_MS)));
        fleet.tally.count(fault.name());
        journal.note(&format!("fault at n{victim}: {fault:?}"));
        let congestion = async {
            if fault.is_narrow_link() {
                requests.write_large_value(any).await;
            }
            std::future::pending().await
        };
        let mut result = Ok(());
        let timed = async {
            result = tokio::select! {
                biased;
                served = requests.write_and_read(&healthy, length, OUTAGE_MAX) => served,
                never = congestion => never,
            };
        };
        fault.inflict(fleet, victim, Box::pin(timed)).await;
        result.inspect(|()| journal.note(&format!("n{victim} is healed")))
    }

    async fn slow_all_syncs(&self, preferred_leader: u64, delay: Duration) -> Result<(), String> {
        let Self { fleet, journal, requests } = *self;
        self.check_all_nodes().await?;
        // Its return would be a change of leader that is no fault.
        if term_and_leader(fleet).1 != Some(preferred_leader) {
            journal.note(&format!("the operator returns the group to n{preferred_leader}"));
            requests.transfer_leadership(preferred_leader).await?;
            self.check_all_nodes().await?;
        }
        let (nodes, before) = (fleet.nodes(), term_and_leader(fleet));
        fleet.tally.count("all syncs slow");
        journal.note(&format!("all syncs take {delay:?}"));
        nodes.iter().for_each(|node| fleet.disk(*node).set_sync_delay(delay));
        requests.write_and_read(&nodes, SLOW_PHASE, OUTAGE_MAX + delay * SYNCS_PER_WRITE_MAX).await?;
        if term_and_leader(fleet) != before {
            return Err("the leader has not stayed, although all disks are equally slow".to_owned());
        }
        nodes.iter().for_each(|node| fleet.disk(*node).set_sync_delay(fleet.plan.sync_delay));
        // The syncs in progress take their time.
        sleep(delay).await;
        journal.note("all syncs are fast");
        Ok(())
    }
}
