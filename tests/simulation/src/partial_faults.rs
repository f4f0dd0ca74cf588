//! Links that half work, and the promise that holds beside them: whenever a majority of a group can talk to each other, writes
//! through those nodes resume within five seconds.

use crate::fleet::Fleet;
use crate::operator::Operator;
use crate::plan::{Plan, SHARDS, Stream};
use crate::report::Check;
use common::btree::CollectBTree;
use futures_util::future::join_all;
use hyper::Method;
use proto::shard_of;
use raftstore::{LinkConfig, RaftConfig};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use simulated_cluster::{block_connections, host};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The longest time without a write, with the default timeouts.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(5);

/// How long a fault lasts while writes are timed: long enough for a slow leader to step down in its own time, too.
const TIMED: Duration = Duration::from_secs(18);

/// The pause after a write; every fourth is long enough for its group to fall asleep.
const PAUSE: Duration = Duration::from_millis(100);
const LONG_PAUSE: Duration = Duration::from_millis(1_500);

/// A value that takes many seconds on a narrow link.
const LARGE_VALUE_BYTES: usize = 512 << 10;

/// The links that a fault affects, each in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Between these two nodes.
    Link(u64, u64),
    /// All of this node.
    Node(u64),
    /// All.
    All,
}

/// What is wrong with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Every round trip takes this long.
    RoundTrip(Duration),
    /// A connection carries so many bytes per second.
    Bandwidth(u64),
    /// The scope's first node is refused connections, or if `inbound` refuses them; if `is_silent`, by dropping their packets.
    OneWayConnect {
        /// Whether the others cannot connect to it.
        inbound: bool,
        /// Whether attempts hang instead of failing.
        is_silent: bool,
    },
    /// Nothing passes.
    Cut,
}

/// A fault that leaves a majority of every group healthy, or all links slow but usable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartialFault {
    /// Where.
    pub scope: Scope,
    /// What.
    pub defect: Defect,
}

impl fmt::Display for PartialFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.scope {
            Scope::Link(one, other) => write!(f, "between n{one} and n{other}, ")?,
            Scope::Node(node) => write!(f, "between n{node} and the others, ")?,
            Scope::All => write!(f, "between all nodes, ")?,
        }
        match self.defect {
            Defect::RoundTrip(time) => write!(f, "a round trip takes {} ms", time.as_millis()),
            Defect::Bandwidth(rate) => write!(f, "a connection carries {rate} bytes per second"),
            Defect::OneWayConnect { inbound: true, .. } => write!(f, "only the former can connect"),
            Defect::OneWayConnect { inbound: false, .. } => write!(f, "only the latter can connect"),
            Defect::Cut => write!(f, "all messages are dropped"),
        }
    }
}

impl PartialFault {
    /// Any such fault among `nodes`, of which there are at least two.
    pub fn draw(rng: &mut StdRng, nodes: &[u64], raft: &RaftConfig) -> Self {
        let pair: Vec<u64> = nodes.sample(rng, 2).copied().collect();
        let scope = if rng.random_bool(0.6) { Scope::Node(pair[0]) } else { Scope::Link(pair[0], pair[1]) };
        let round_trip = |rng: &mut StdRng, ms_max| {
            Defect::RoundTrip(Duration::from_millis(rng.random_range(50..=ms_max)))
        };
        let defect = match rng.random_range(0..8) {
            0 | 1 => {
                // 500 ms with the default timeouts.
                let defect = round_trip(rng, (lease_ms(raft) * 5 / 12).min(500));
                return Self { scope: Scope::All, defect };
            }
            2 => round_trip(rng, 500),
            3 => round_trip(rng, 4_000),
            4 => Defect::Bandwidth(rng.random_range(20_000..200_000)),
            5 | 6 => Defect::OneWayConnect { inbound: rng.random_bool(0.7), is_silent: rng.random() },
            _ => Defect::Cut,
        };
        Self { scope, defect }
    }

    /// The affected pairs of nodes, the scope's first node first.
    fn pairs(self, fleet: &Fleet) -> Vec<(String, String)> {
        let nodes = fleet.nodes();
        let pairs = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (*one, *other)));
        let is_affected = |&(one, other): &(u64, u64)| match self.scope {
            Scope::Link(first, second) => (one, other) == (first, second),
            Scope::Node(node) => one == node && other != node,
            Scope::All => one < other,
        };
        pairs.filter(is_affected).map(|(one, other)| (host(one), host(other))).collect()
    }

    /// Inflicts it for as long as `during` takes.
    pub async fn inflict(self, fleet: &Fleet, during: impl Future<Output = ()>) {
        let (network, calm, pairs) = (&fleet.network, fleet.plan.link, self.pairs(fleet));
        let both_ways: Vec<_> = pairs
            .iter()
            .flat_map(|(one, other)| [(one.clone(), other.clone()), (other.clone(), one.clone())])
            .collect();
        let set_links = |link| both_ways.iter().for_each(|(from, to)| network.set_link(from, to, link));
        match self.defect {
            Defect::RoundTrip(time) => {
                set_links(LinkConfig { delay_min: time / 2, delay_max: time / 2, ..calm })
            }
            Defect::Bandwidth(rate) => set_links(LinkConfig { bytes_per_second: Some(rate), ..calm }),
            Defect::OneWayConnect { inbound, is_silent } => {
                for (node, other) in &pairs {
                    let (from, to) = if inbound { (other, node) } else { (node, other) };
                    block_connections(network, from, to, is_silent);
                }
            }
            Defect::Cut => both_ways.iter().for_each(|(from, to)| fleet.cut(from, to)),
        }
        during.await;
        set_links(calm);
        fleet.mend(if self.defect == Defect::Cut { &both_ways } else { &[] });
    }

    /// Whether the promise covers writes through `node`. Both ends of a bad link are in a majority with a third node; but a
    /// link that is merely slow is used as it is.
    fn spares(self, node: u64) -> bool {
        match (self.scope, self.defect) {
            (Scope::Node(victim), _) => node != victim,
            (Scope::Link(one, other), Defect::Bandwidth(_)) => node != one && node != other,
            (Scope::Link(one, other), Defect::RoundTrip(time)) if time > Duration::from_millis(500) => {
                node != one && node != other
            }
            _ => true,
        }
    }
}

fn lease_ms(raft: &RaftConfig) -> u64 {
    raft.election_timeout_ms_min + raft.election_timeout_ms_max
}

/// Longer election timeouts than the default ones allow a longer outage.
fn outage_max(plan: &Plan) -> Duration {
    OUTAGE_MAX.mul_f64((lease_ms(&plan.raft) as f64 / lease_ms(&RaftConfig::default()) as f64).max(1.0))
}

/// Inflicts one partial fault on a cluster at rest, and times writes to every group through every node that it spares.
pub async fn write_beside_partial_fault(fleet: &Fleet, operator: &Operator) {
    let nodes = fleet.up();
    let map = match nodes[..] {
        [first, _, _, ..] if fleet.lost().is_empty() => {
            operator.ask(first, Method::GET, "/v1/cluster", String::new()).await
        }
        _ => return,
    };
    let Some(keys) = map.and_then(|(_, body)| key_of_each_group(&body)) else {
        return fleet.violations.add(Check::Rest, "a cluster at rest does not list its shards");
    };
    let mut rng = Stream::PartialFault.rng(fleet.plan.seed, 0);
    let fault = PartialFault::draw(&mut rng, &nodes, &fleet.plan.raft);
    fleet.tally.count("timed partial fault");
    fleet.trace.note(format_args!("writes are timed beside {fault:?}"));
    let spared: Vec<u64> = nodes.into_iter().filter(|node| fault.spares(*node)).collect();
    let writers = spared
        .iter()
        .flat_map(|node| keys.iter().map(move |key| write_in_time(fleet, operator, fault, *node, key)));
    let congest = async {
        if matches!(fault.defect, Defect::Bandwidth(_)) {
            let put = async |key| {
                operator
                    .ask(spared[0], Method::PUT, &format!("/v1/kv/{key}"), "x".repeat(LARGE_VALUE_BYTES))
                    .await
            };
            join_all(keys.iter().map(put)).await;
        }
    };
    fault.inflict(fleet, async { tokio::join!(biased; join_all(writers), congest).1 }).await;
}

/// From the body of `/v1/cluster`.
fn key_of_each_group(view: &[u8]) -> Option<Vec<String>> {
    let view: serde_json::Value = serde_json::from_slice(view).ok()?;
    let runs: Vec<(u32, u32, u64)> = serde_json::from_value(view["shard_groups"].clone()).ok()?;
    let key_in = |shard| {
        (0..).map(|number| format!("timed-{number}")).find(|key| shard_of(key.as_bytes(), SHARDS).0 == shard)
    };
    let keys: BTreeMap<u64, Option<String>> =
        runs.into_iter().map(|(first, _, group)| (group, key_in(first))).collect_map();
    keys.into_values().collect()
}

/// Writes `key` through `node` again and again. Each write, with its retries, must succeed in time.
async fn write_in_time(fleet: &Fleet, operator: &Operator, fault: PartialFault, node: u64, key: &str) {
    let (began, limit, path) = (Instant::now(), outage_max(&fleet.plan), format!("/v1/kv/{key}"));
    for number in 1_u32.. {
        let (since, mut last) = (began.elapsed(), None);
        let written = async {
            loop {
                match operator.ask(node, Method::PUT, &path, number.to_string()).await {
                    Some((200 | 201, _)) => return,
                    failure => last = failure,
                }
                sleep(PAUSE).await;
            }
        };
        if timeout(limit, written).await.is_err() {
            let what = format!(
                "{since:?} into {fault:?}, no write of {key} through n{node} within {limit:?}; last: {last:?}"
            );
            return fleet.violations.add(Check::Liveness, what);
        }
        if began.elapsed() >= TIMED {
            return;
        }
        sleep(if number % 4 == 0 { LONG_PAUSE } else { PAUSE }).await;
    }
}
