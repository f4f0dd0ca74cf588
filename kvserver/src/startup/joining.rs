//! How a node comes into a cluster that runs: it asks a seed who the others are and what the cluster was born
//! with, then announces itself, and is given replicas as the map says.
//!
//! Everything that speaks against it is found out before its disk remembers anything, on a host that lives in
//! memory: a directory must not belong to a node that could not join. Must never take over the number of a
//! node that lives.

use crate::config::{Join, NodeConfig};
use crate::error::{NO_SEED_ANSWERED, StartError};
use crate::startup::cluster_shape::ClusterShape;
use crate::startup::known_peers::KnownPeers;
use proto::{ClusterMap, Epoch, NodeId, NodeState};
use raftstore::{Address, Clock, Fatal, Host, HostConfig, Network, SimulatedDisk};
use shardctrler::{ControllerHandle, SeedError, extended_map_of, map_of, silence_of};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long seeds may take to answer: they may be starting, too.
const SEEDS_TIME: Duration = Duration::from_secs(10);

/// How often it is said meanwhile that none has.
const SEEDS_NOTICE: Duration = Duration::from_secs(3);

/// The pause before seeds are asked again.
const SEEDS_PACE: Duration = Duration::from_millis(200);

/// How often a node asks its seeds while the controller's leader does not hear of it.
const SEEK_PACE: Duration = Duration::from_secs(1);

/// How often a seed's map may have no member in common with this node's before it is that of another cluster.
const STRANGE_LOOKS: u32 = 3;

/// How often it is looked whether a former node of this number is dead yet.
const DEATH_PACE: Duration = Duration::from_millis(500);

/// A sign of life that was given this long after the first look is no straggler of a node that has died
/// before it.
const STRAGGLER_TIME: Duration = Duration::from_secs(1);

/// The number of a node that only asks: no cluster will have so many.
const STRANGER: NodeId = NodeId(u64::MAX);

/// What a node knows of its cluster before it has joined.
pub(crate) struct Introduction {
    pub(crate) born: ClusterShape,
    pub(crate) known: KnownPeers,
}

/// Asks the seeds.
///
/// # Errors
/// [`StartError::Join`] with what speaks against joining.
pub(crate) async fn introduce(
    config: &NodeConfig,
    join: &Join,
    host_config: HostConfig,
    network: Arc<dyn Network>,
    clock: Arc<dyn Clock>,
) -> Result<Introduction, StartError> {
    let seeds = join.others().collect::<Vec<_>>().join(", ");
    tracing::info!(node = %config.node, %seeds, "node asks for the map of the cluster that it is to join");
    let (stranger, again) =
        (HostConfig { node: STRANGER, ..host_config.clone() }, (network.clone(), clock.clone()));
    let host = Host::start(host_config, Arc::new(SimulatedDisk::new()), network, clock).await?;
    let found = find(&host, config, join).await;
    host.shutdown().await?;
    let map = match found {
        Ok(map) => map,
        Err(Hindrance::Other(why)) => return Err(StartError::Join(why)),
        // Under its own number it is not told which others are free.
        Err(Hindrance::NumberInUse(why)) => {
            let host = Host::start(stranger, Arc::new(SimulatedDisk::new()), again.0, again.1).await?;
            let free = first_map(&host, join).await.map(|map| format!("; {}", free_number(&map)));
            host.shutdown().await?;
            return Err(StartError::Join(why + &free.unwrap_or_default()));
        }
    };
    // Its groups have been born long since: it has no part in that.
    let born = ClusterShape { shards: map.shard_map.shards, groups: 0 };
    Ok(Introduction { born, known: KnownPeers::default().after(&map, config.node, Epoch(0)) })
}

/// What speaks against joining.
enum Hindrance {
    /// The very node that was asked goes by this node's number.
    NumberInUse(String),
    Other(String),
}

/// Which number a new node can have, as it is said on the command line.
fn free_number(map: &ClusterMap) -> String {
    let is_taken = |id: &u64| map.nodes.iter().any(|view| view.node.0 == *id);
    let free = (1..).find(|id| !is_taken(id)).unwrap_or_default();
    format!("--node {free} is free")
}

async fn find(host: &Host, config: &NodeConfig, join: &Join) -> Result<ClusterMap, Hindrance> {
    let mut map = first_map(host, join).await?;
    let node = config.node;
    for other in map.nodes.iter().filter(|view| view.node != node && view.state != NodeState::Dead) {
        let Address { peer, http } = &join.address;
        let addresses =
            [(peer, &other.spec.peer, "--peer-listen"), (http, &other.spec.http, "--http-listen")];
        if let Some((address, _, flag)) = addresses.into_iter().find(|(own, its, _)| own == its) {
            let why =
                format!("the address {address} is that of {} already; {flag} takes another", other.node);
            return Err(Hindrance::Other(why));
        }
    }
    let began = Instant::now();
    let mut told = false;
    loop {
        // A new disk never is the one that the map knows.
        let former = map.nodes.iter().find(|view| view.node == node && view.state != NodeState::Dead);
        let Some(former) = former else { return Ok(map) };
        let looked_for = began.elapsed();
        let silence = silence_of(host, &map, node, former.spec.incarnation).await;
        if silence.is_some_and(|silence| silence + STRAGGLER_TIME < looked_for) {
            return Err(Hindrance::Other(format!(
                "{node} is in use: the cluster hears of it at {}, on another disk. Choose another id ({}), or stop that \
                 node and wait until the cluster counts it as dead",
                former.spec.peer,
                free_number(&map)
            )));
        }
        if !told {
            let dead_after_ms = map.settings.dead_after_ms;
            tracing::warn!(%node, dead_after_ms, "the cluster knows this node by another disk; waits until it counts as dead");
            told = true;
        }
        sleep(DEATH_PACE).await;
        if let Ok(later) = first_map(host, join).await {
            map = later;
        }
    }
}

/// What the first seed that answers says. A caller hears at once where none does, and why.
async fn first_map(host: &Host, join: &Join) -> Result<ClusterMap, Hindrance> {
    let began = Instant::now();
    let mut notice = began;
    loop {
        let mut unreached: BTreeMap<&str, String> = BTreeMap::new();
        for seed in join.others() {
            match map_of(host, seed).await {
                Ok(map) => return Ok(map),
                Err(SeedError::Refused(why)) => return Err(Hindrance::Other(why)),
                Err(SeedError::NumberInUse(why)) => return Err(Hindrance::NumberInUse(why)),
                Err(SeedError::Unreached(why)) => drop(unreached.insert(seed, why)),
            }
        }
        let why = unreached.into_values().collect::<Vec<_>>().join("; ");
        let left = SEEDS_TIME.saturating_sub(began.elapsed());
        if left.is_zero() {
            return Err(Hindrance::Other(format!("{NO_SEED_ANSWERED}: {why}")));
        }
        if Instant::now() >= notice {
            let (node, left) = (host.node(), left.as_secs_f64().ceil());
            tracing::warn!(%node, "no seed has answered yet, goes on asking for {left} s: {why}");
            notice = Instant::now() + SEEDS_NOTICE;
        }
        sleep(SEEDS_PACE).await;
    }
}

/// The first seed that tells a map, where that has no member in common with this node's; `Some(None)` where it has, `None`
/// where no seed tells one.
async fn strange_seed<'a>(
    host: &Host,
    controller: &ControllerHandle,
    join: &'a Join,
) -> Option<Option<&'a str>> {
    let ours = controller.map().borrow().clone()?;
    for seed in join.others() {
        let Ok(theirs) = map_of(host, seed).await else { continue };
        let disks = |map: &ClusterMap| -> BTreeSet<_> {
            map.nodes.iter().map(|view| (view.node, view.spec.incarnation)).collect()
        };
        return Some(disks(&ours).is_disjoint(&disks(&theirs)).then_some(seed));
    }
    None
}

/// Asks the seeds while the controller's leader does not hear of this node: those that it knew may have come
/// back elsewhere, all at once, or have gone while it was away. It learns which nodes the seeds are, and each
/// of them learns in turn where this node is.
///
/// A node that is in touch asks until a seed has shown that it is of the same cluster. A directory may hold one of its own
/// by the same name: its node would be whole by itself, and its operator would wait for it elsewhere.
pub(crate) async fn seek(host: Arc<Host>, controller: Arc<ControllerHandle>, join: Join) {
    let mut told: BTreeMap<&str, SeedError> = BTreeMap::new();
    let (mut is_known, mut strange) = (false, 0);
    loop {
        sleep(SEEK_PACE).await;
        if controller.is_in_touch() {
            told.clear();
            if is_known {
                continue;
            }
            match strange_seed(&host, &controller, &join).await {
                None => {}
                Some(None) => is_known = true,
                // A map may be late.
                Some(Some(_)) if strange < STRANGE_LOOKS => strange += 1,
                Some(Some(seed)) => {
                    return host.fail(Fatal::Config(format!(
                        "join: {seed} is of another cluster by the same name, and the data directory holds one of its own; to \
                         join, give --data an empty directory"
                    )));
                }
            }
            continue;
        }
        for seed in join.others() {
            match extended_map_of(&host, seed).await {
                Ok((map, extension)) => controller.learn_extended(map, extension),
                Err(error) if told.get(seed) == Some(&error) => {}
                Err(error) => {
                    tracing::info!(node = %host.node(), %error, "seed did not tell the map");
                    told.insert(seed, error);
                }
            }
        }
    }
}
