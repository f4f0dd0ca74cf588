//! Injects faults, in sequence and concurrently, until stopped; each fault then heals itself.

use crate::fleet::Fleet;
use crate::http::{Mishaps, SharedMishaps};
use crate::lock;
use crate::partial_faults::PartialFault;
use crate::plan::Stream;
use common::task::SpawnBoxed;
use raftstore::{DiskFault, InterruptedOperationOutcome, LinkConfig};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use simulated_cluster::host;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest time that one fault lasts, in milliseconds.
const FAULT_MS_MAX: u64 = 6_000;

/// The longest time that answers are on their way where they are late, in milliseconds: their connection does not count
/// as dead yet.
const LATE_MS_MAX: u64 = 1_900;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Crash,
    CrashAll,
    Wipe,
    DieAt,
    Partition,
    OneWay,
    Pair,
    Slow,
    Late,
    Resets,
    Mishaps,
    Pause,
    ClockJump,
    SlowDisk,
    FailWrite,
    FailSync,
    Flip,
    Partial,
}

const KINDS: [(Kind, u32); 18] = [
    (Kind::Crash, 6),
    (Kind::CrashAll, 1),
    (Kind::Wipe, 2),
    (Kind::DieAt, 3),
    (Kind::Partition, 5),
    (Kind::OneWay, 4),
    (Kind::Pair, 5),
    (Kind::Slow, 3),
    (Kind::Late, 3),
    (Kind::Resets, 2),
    (Kind::Mishaps, 4),
    (Kind::Pause, 4),
    (Kind::ClockJump, 2),
    (Kind::SlowDisk, 2),
    (Kind::FailWrite, 1),
    (Kind::FailSync, 1),
    (Kind::Flip, 1),
    (Kind::Partial, 8),
];

impl Kind {
    /// What a timeline says of this fault; `None` if that takes more than one node, or it does not concern Raft.
    fn describe(self, node: u64, lasts: Duration) -> Option<String> {
        let ms = lasts.as_millis();
        Some(match self {
            Self::Crash => format!("n{node} loses power for {ms} ms"),
            Self::Flip => format!("n{node} loses power for {ms} ms, and a bit on its disk may flip"),
            Self::Wipe => format!("n{node} loses power for {ms} ms, and may lose its disk"),
            Self::CrashAll => "all nodes lose power at once".to_owned(),
            Self::DieAt => format!("n{node} will lose power during one of its next disk operations"),
            Self::FailWrite => format!("one of the next writes to the disk of n{node} will fail"),
            Self::FailSync => format!("one of the next syncs of the disk of n{node} will fail"),
            Self::Slow => format!("the links of n{node} are slow for {ms} ms"),
            Self::Late => format!("messages to n{node} arrive late, and then its own are lost for {ms} ms"),
            Self::Resets => format!("the connections of n{node} break at random for {ms} ms"),
            Self::Pause => format!("the network and disk of n{node} stand still for {} ms", ms * 2),
            Self::ClockJump => format!("the wall clock of n{node} jumps"),
            Self::SlowDisk => format!("the disk of n{node} is slow for {ms} ms"),
            Self::Partition | Self::OneWay | Self::Pair | Self::Partial | Self::Mishaps => return None,
        })
    }
}

/// See the module.
pub struct Faults {
    fleet: Arc<Fleet>,
    mishaps: SharedMishaps,
    rng: StdRng,
}

impl Faults {
    /// The faults of the fleet's seed.
    pub fn new(fleet: &Arc<Fleet>, mishaps: &SharedMishaps) -> Self {
        let rng = Stream::Faults.rng(fleet.plan.seed, 0);
        Self { fleet: fleet.clone(), mishaps: mishaps.clone(), rng }
    }

    /// Lets faults happen for so long, and has taken all of them back when it returns.
    pub async fn run(mut self, time: Duration) {
        let until = Instant::now() + time;
        let mut tasks = tokio::task::JoinSet::new();
        loop {
            let pause = Duration::from_millis(self.rng.random_range(200..4_000));
            if Instant::now() + pause >= until {
                break;
            }
            sleep(pause).await;
            let lasts = Duration::from_millis(self.rng.random_range(100..FAULT_MS_MAX))
                .min(until.saturating_duration_since(Instant::now()));
            let kinds = if self.fleet.plan.is_full() { &KINDS[..] } else { &KINDS[..KINDS.len() - 1] };
            let Ok(kind) = kinds.choose_weighted(&mut self.rng, |kind| kind.1) else { continue };
            self.strike(kind.0, lasts, &mut tasks);
        }
        while tasks.join_next().await.is_some() {}
    }

    fn strike(&mut self, kind: Kind, lasts: Duration, tasks: &mut tokio::task::JoinSet<()>) {
        let fleet = self.fleet.clone();
        let seed: u64 = self.rng.random();
        let nodes = fleet.nodes();
        let Some(&node) = nodes.choose(&mut self.rng) else { return };
        // A node that lost its disk comes back only once that counts as dead.
        if matches!(kind, Kind::Wipe) && fleet.plan.dead_after_ms.is_none() {
            return;
        }
        let name = format!("{kind:?}");
        fleet.tally.count(&name);
        fleet.trace.note(format_args!("fault {name} n{node} for {} ms", lasts.as_millis()));
        if let Some(fault) = kind.describe(node, lasts) {
            fleet.narrate(format!("Fault: {fault}."));
        }
        match kind {
            Kind::Crash | Kind::Flip => {
                let silent = self.rng.random_bool(0.5);
                tasks.spawn_boxed(async move {
                    fleet.crash(node, seed, silent).await;
                    sleep(lasts).await;
                    match kind {
                        Kind::Flip => fleet.start_flipped(node, seed).await,
                        _ => fleet.start_or_lose(node).await,
                    }
                });
            }
            Kind::Wipe => {
                tasks.spawn_boxed(async move {
                    fleet.crash(node, seed, false).await;
                    if fleet.wipe(node) {
                        fleet.tally.count("wiped");
                    }
                    sleep(lasts).await;
                    fleet.start_or_lose(node).await;
                });
            }
            Kind::CrashAll => {
                for node in fleet.up() {
                    let fleet = fleet.clone();
                    tasks.spawn_boxed(async move {
                        fleet.crash(node, seed ^ node, false).await;
                        sleep(lasts / 4).await;
                        fleet.start_or_lose(node).await;
                    });
                }
            }
            Kind::DieAt => {
                let effect = if self.rng.random_bool(0.5) {
                    InterruptedOperationOutcome::Lost
                } else {
                    InterruptedOperationOutcome::Done
                };
                fleet.doom(node);
                fleet.disk(node).die_at(self.rng.random_range(0..200), effect);
            }
            Kind::FailWrite | Kind::FailSync => {
                let fault = if self.rng.random_bool(0.5) { DiskFault::Failed } else { DiskFault::Full };
                fleet.doom(node);
                let successes = self.rng.random_range(0..50);
                match kind {
                    Kind::FailWrite => fleet.disk(node).fail_write(successes, fault),
                    _ => fleet.disk(node).fail_sync(successes, fault),
                }
            }
            Kind::Partition | Kind::OneWay => {
                let mut hosts = nodes;
                hosts.shuffle(&mut self.rng);
                let split = self.rng.random_range(1..hosts.len());
                let (side, other) = hosts.split_at(split);
                let one_way = matches!(kind, Kind::OneWay);
                let mut pairs = Vec::new();
                for (one, two) in
                    side.iter().flat_map(|one| other.iter().map(move |two| (host(*one), host(*two))))
                {
                    pairs.push((one.clone(), two.clone()));
                    if !one_way {
                        pairs.push((two, one));
                    }
                }
                let [side, other] = [side, other]
                    .map(|nodes| Vec::from_iter(nodes.iter().map(|node| format!("n{node}"))).join(", "));
                let links = if one_way {
                    format!("from [{side}] to [{other}]")
                } else {
                    format!("between [{side}] and [{other}]")
                };
                cut_for(fleet, pairs, links, lasts, tasks);
            }
            // Both see all others: for these all is well, and what one of the two leads the other does not hear of.
            Kind::Pair => {
                let others: Vec<u64> = nodes.into_iter().filter(|other| *other != node).collect();
                let Some(&other) = others.choose(&mut self.rng) else { return };
                let pairs = vec![(host(node), host(other)), (host(other), host(node))];
                cut_for(fleet, pairs, format!("between n{node} and n{other}"), lasts * 2, tasks);
            }
            Kind::Partial => {
                let fault = PartialFault::draw(&mut self.rng, &nodes, &fleet.plan.raft);
                fleet.narrate(format!("Fault: {fault} for {} ms.", 2 * lasts.as_millis()));
                tasks.spawn_boxed(async move { fault.inflict(&fleet, sleep(2 * lasts)).await });
            }
            Kind::Slow | Kind::Resets => {
                let calm = fleet.plan.link;
                let link = match kind {
                    Kind::Slow => LinkConfig {
                        delay_max: Duration::from_millis(self.rng.random_range(20..800)),
                        bytes_per_second: Some(self.rng.random_range(20_000..2_000_000)),
                        ..calm
                    },
                    _ => LinkConfig { reset_probability: self.rng.random_range(0.01..0.2), ..calm },
                };
                let of = move |fleet: &Fleet, link: LinkConfig| {
                    for other in fleet.nodes().into_iter().filter(|other| *other != node) {
                        fleet.network.set_link(&host(node), &host(other), link);
                        fleet.network.set_link(&host(other), &host(node), link);
                    }
                };
                of(&fleet, link);
                tasks.spawn_boxed(async move {
                    sleep(lasts).await;
                    of(&fleet, calm);
                });
            }
            // What a node's peers have answered reaches it when they have had the time to elect another.
            Kind::Late => {
                let calm = fleet.plan.link;
                let asks = self.rng.random_range(50..400);
                let elected = asks + fleet.plan.raft.election_timeout_ms_max;
                let others = nodes.into_iter().filter(|other| *other != node);
                let requests: Vec<_> = others.map(|other| (host(node), host(other))).collect();
                for (to, from) in &requests {
                    let ms = (elected + self.rng.random_range(0..600)).min(LATE_MS_MAX);
                    let delay = Duration::from_millis(ms);
                    fleet.network.set_link(
                        from,
                        to,
                        LinkConfig { delay_min: delay, delay_max: delay, ..calm },
                    );
                }
                tasks.spawn_boxed(async move {
                    sleep(Duration::from_millis(asks)).await;
                    requests.iter().for_each(|(from, to)| fleet.cut(from, to));
                    sleep(lasts).await;
                    fleet.mend(&requests);
                    requests.iter().for_each(|(to, from)| fleet.network.set_link(from, to, calm));
                });
            }
            Kind::Mishaps => {
                let mut chance =
                    || if self.rng.random_bool(0.5) { self.rng.random_range(0.0..0.3) } else { 0.0 };
                let mishaps = Mishaps {
                    request_lost: chance(),
                    answer_lost: chance(),
                    answer_late: chance(),
                    repeated: chance(),
                };
                let shared = self.mishaps.clone();
                *lock(&shared) = mishaps;
                tasks.spawn_boxed(async move {
                    sleep(lasts).await;
                    *lock(&shared) = Mishaps::default();
                });
            }
            Kind::Pause => {
                let Some(plug) = fleet.plug(node) else { return };
                plug.pause();
                tasks.spawn_boxed(async move {
                    sleep(lasts * 2).await;
                    plug.resume();
                });
            }
            Kind::ClockJump => {
                // One in four by hours: the time zone was wrong.
                let by_ms: i64 = self.rng.random_range(-10_000..=10_000);
                fleet.clock(node).jump(if by_ms % 4 == 0 { by_ms * 2_000 } else { by_ms });
            }
            Kind::SlowDisk => {
                let calm = fleet.plan.sync_delay;
                fleet.disk(node).set_sync_delay(Duration::from_millis(self.rng.random_range(10..1_000)));
                tasks.spawn_boxed(async move {
                    sleep(lasts).await;
                    fleet.disk(node).set_sync_delay(calm);
                });
            }
        }
    }
}

/// Cuts `pairs` now and mends them later. `links` names them for a timeline.
fn cut_for(
    fleet: Arc<Fleet>,
    pairs: Vec<(String, String)>,
    links: String,
    lasts: Duration,
    tasks: &mut tokio::task::JoinSet<()>,
) {
    pairs.iter().for_each(|(from, to)| fleet.cut(from, to));
    fleet.narrate(format!("Fault: a partition drops all messages {links}."));
    tasks.spawn_boxed(async move {
        sleep(lasts).await;
        fleet.mend(&pairs);
        fleet.narrate(format!("The partition {links} heals."));
    });
}
