//! Clerks at work while faults come and go: what most rows of the service have in common.

use super::cluster::{Cluster, examine, one_group};
use super::milliseconds;
use crate::clerk::Clerks;
use crate::fleet::eventually;
use raftstore::GroupStatus;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::Duration;
use test_support::rounds;
use tokio::time::sleep;

/// By how much longer things stay as they are at most, between two faults.
const STEP_MS_MORE_MAX: u64 = 200;

/// How many requests must be answered after a round's faults, before all nodes crash: a constantly partitioned cluster need
/// not answer, but a healed one must.
const ANSWERS_MIN: usize = 30;

/// What happens while clerks Put, Append and Get at random; all false at first.
#[derive(Clone, Copy, Default)]
pub(crate) struct Faults {
    /// Messages are late and lost.
    pub(crate) unreliable: bool,
    /// The network is cut into two sides at random, again and again.
    pub(crate) partitions: bool,
    /// Nodes crash and start again, one at a time and all at once.
    pub(crate) restarts: bool,
    /// Logs are cut short by snapshots.
    pub(crate) snapshots: bool,
}

/// A row's own kind of run: so many clerks that share as many keys, and so many nodes, through three rounds
/// of about five seconds; one of about two by default. Restarts strike nodes one at a time during a round,
/// and all at its end. Where logs are cut short, a round lasts until every replica has cut its own since the
/// round began.
pub(crate) async fn survive(clerks: u64, nodes: u64, faults: Faults, seed: u64) {
    let mut settings = one_group(nodes, seed);
    if faults.snapshots {
        settings = settings.with_snapshots();
    }
    examine(settings, async |cluster| {
        if faults.unreliable {
            cluster.make_unreliable();
        }
        let keys: Vec<String> = (0..clerks).map(|number| format!("k{number}")).collect();
        let mut dice = StdRng::seed_from_u64(cluster.settings.seed);
        let at_work = Clerks::begin((0..clerks).map(|_| cluster.clerk()), &keys);
        for _ in 0..rounds(3, 1) {
            round(cluster, faults, &mut dice).await;
        }
        at_work.end().await;
    })
    .await;
}

async fn round(cluster: &Cluster, faults: Faults, dice: &mut StdRng) {
    let snapshot = cluster.replicas().iter().map(|status| status.snapshot_index).max().flatten();
    for _ in 0..rounds(5, 2) {
        if faults.partitions {
            let side: Vec<u64> = cluster.founders().filter(|_| dice.random_bool(0.5)).collect();
            cluster.split(&side);
        }
        if faults.restarts {
            cluster.crash_and_restart(dice.random_range(cluster.founders())).await;
        }
        let more = Duration::from_millis(dice.random_range(0..STEP_MS_MORE_MAX));
        sleep(milliseconds(1_000, 600) + more).await;
    }
    cluster.heal();
    let healed = cluster.history.len();
    eventually("clerks are answered once the network is healed", async || {
        (cluster.history.len() >= healed + ANSWERS_MIN).then_some(())
    })
    .await;
    if faults.snapshots {
        eventually("every replica has a newer snapshot", async || {
            let is_newer = |status: &GroupStatus| status.snapshot_index > snapshot;
            cluster.replicas().iter().all(is_newer).then_some(())
        })
        .await;
    }
    if faults.restarts {
        cluster.crash_all(&cluster.up());
        cluster.boot_all().await;
    }
}
