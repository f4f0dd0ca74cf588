//! Links that half work. Beside such a fault, writes to every group are timed through every node of the healthy majority.

use crate::field::Field;
use crate::network::Network;
use crate::schedule::{Fault, Kind};
use anyhow::{Context, Result};
use common::btree::CollectBTree;
use futures_util::future::{join, join_all};
use proto::shard_of;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long the cluster may take to get over the faults before.
const READY: Duration = Duration::from_secs(30);

/// A write that takes longer is a finding on any machine. Whether five seconds were kept is for the run's caller to judge.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

const PAUSE: Duration = Duration::from_millis(200);

/// A value that takes many seconds on a narrow link.
const LARGE_VALUE_BYTES: usize = 512 << 10;

/// Inflicts a fault of [`Kind::PARTIAL`] on a cluster that is ready; whether it did.
pub(crate) async fn inflict(field: &Field, fault: &Fault) -> Result<bool> {
    let network = field.network.lock().await;
    let Network::Proxies(proxies, _) = &*network else { return Ok(false) };
    if join_all(field.first().map(|node| field.ready(node, READY))).await.contains(&false) {
        return Ok(false);
    }
    let (victim, keys) = (field.resolve(fault.victim).await, key_of_each_group(field).await?);
    let others = || field.first().filter(move |node| *node != victim);
    let (scope, number) = (fault.choice % 3, u32::try_from(fault.choice / 3 % 1_000)?);
    let links: Vec<(u64, u64)> = match (fault.kind, scope) {
        (Kind::SteadyDelay, 0) => {
            field.first().flat_map(|one| (1..one).map(move |other| (one, other))).collect()
        }
        (Kind::SteadyDelay | Kind::OneWayConnect, 1) => {
            others().take(1).map(|other| (other, victim)).collect()
        }
        _ => others().map(|other| (other, victim)).collect(),
    };
    let (round_trip_ms, bytes_per_second) = (50 + number % 451, 20_000 + 100 * number);
    let what = match fault.kind {
        Kind::SteadyDelay => format!("a round trip of {round_trip_ms} ms"),
        Kind::Bandwidth => format!("{bytes_per_second} bytes per second"),
        _ => "no connection from the first to the second".to_owned(),
    };
    field.say(&format!("{} ({}): {what} on {links:?} for {:?}", fault.kind, fault.victim, fault.duration));
    proxies.change(|from, to, link| {
        let is_either_way = links.contains(&(from, to)) || links.contains(&(to, from));
        match fault.kind {
            Kind::SteadyDelay if is_either_way => {
                link.delay = Duration::from_millis((round_trip_ms / 2).into())
            }
            Kind::Bandwidth if is_either_way => link.bytes_per_second = Some(bytes_per_second),
            Kind::OneWayConnect => link.blocks_connections = links.contains(&(from, to)),
            _ => {}
        }
    });
    let until = Instant::now() + fault.duration;
    let writers = others().flat_map(|node| keys.iter().map(move |key| time_writes(field, node, key, until)));
    let large = keys.iter().filter(|_| fault.kind == Kind::Bandwidth);
    let large = large.map(|key| field.admin.put(victim, key, vec![b'x'; LARGE_VALUE_BYTES], fault.duration));
    let (slowest, _) = join(join_all(writers), join_all(large)).await;
    let slowest = slowest.into_iter().max().unwrap_or_default();
    field.record_outage(slowest);
    network.heal()?;
    field.say(&format!("{}: the slowest write took {slowest:.1?}; the network is healed", fault.kind));
    Ok(true)
}

async fn key_of_each_group(field: &Field) -> Result<Vec<String>> {
    let view = field.admin.look(1, "/v1/cluster").await.context("n1 is ready and does not answer")?;
    let runs: Vec<(u32, u32, u64)> = serde_json::from_value(view["shard_groups"].clone())?;
    let shards = runs.iter().map(|(_, last, _)| last + 1).max().context("the cluster has no shards")?;
    let key_in = |shard| {
        (0..).map(|number| format!("timed-{number}")).find(|key| shard_of(key.as_bytes(), shards).0 == shard)
    };
    let keys: BTreeMap<u64, _> =
        runs.into_iter().map(|(first, _, group)| (group, key_in(first))).collect_map();
    Ok(keys.into_values().flatten().collect())
}

/// Writes `key` through `node` again and again; the longest that one write took, with its retries.
async fn time_writes(field: &Field, node: u64, key: &str, until: Instant) -> Duration {
    let mut slowest = Duration::ZERO;
    while Instant::now() < until {
        let began = Instant::now();
        let written = async {
            while !field.admin.put(node, key, Vec::new(), OUTAGE_MAX).await {
                sleep(PAUSE).await;
            }
        };
        if timeout(OUTAGE_MAX, written).await.is_err() {
            field.find(&format!(
                "no write of {key} through n{node} within {OUTAGE_MAX:?}, although a majority is healthy"
            ));
        }
        slowest = slowest.max(began.elapsed());
        sleep(PAUSE).await;
    }
    slowest
}
