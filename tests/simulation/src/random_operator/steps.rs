//! The procedures of docs/operate and the mistakes beside them. After a mistake, the operator does what the manual says.

use super::hosts::{SHARDS, SeedSetting, new_disk, pick};
use super::session::{DEAD_AFTER_MS, OperatorSession, SETTLING_TIMEOUT};
use crate::report::Violation;
use hyper::Method;
use proto::{ClusterMap, GroupId};
use raftstore::{Disk, DiskError, SimulatedDisk};
use rand::RngExt;
use std::time::Duration;

const NODES_MAX: usize = 5;
const GROUPS_MAX: usize = 3;
const BAD_SECTORS_PER_FILE: usize = 3;

/// How long the operator waits for a node that may need the next volume too.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum Step {
    Restart,
    SetReplicas,
    ChangeGroups,
    AddNode,
    RemoveNode,
    ReplaceDisks,
    BootWithoutVolumes,
    BootWithoutAnyVolume,
    RollBackDisk,
    RunClone,
    DamageTable,
}

/// Takes one of the steps that the settled cluster must survive, and waits until it has settled again.
pub(super) async fn take_random_step(session: &mut OperatorSession) -> Result<(), Violation> {
    let (map, nodes) = (session.map()?, session.hosts.ids().len());
    let is_redundant = map.groups.iter().all(|view| view.voters.len() >= 3);
    let weights = [
        (Step::Restart, 1, true),
        (Step::SetReplicas, 3, true),
        (Step::ChangeGroups, 2, true),
        (Step::AddNode, 2, nodes < NODES_MAX),
        (Step::RemoveNode, 2, nodes > 1),
        (Step::BootWithoutVolumes, 2, nodes > 1),
        (Step::BootWithoutAnyVolume, 1, true),
        (Step::ReplaceDisks, 2, is_redundant),
        (Step::RollBackDisk, 1, is_redundant),
        (Step::RunClone, 1, is_redundant),
        (Step::DamageTable, 1, is_redundant),
    ];
    let possible = weights.into_iter().filter(|(_, _, is_possible)| *is_possible);
    let step =
        pick(&mut session.rng, &Vec::from_iter(possible.flat_map(|(step, weight, _)| vec![step; weight])));
    session.hosts.note(&format!("--- {step:?}"));
    session.tally.count(&format!("{step:?}"));
    if is_redundant && session.rng.random_bool(0.3) {
        snapshot_disks(session);
    }
    if is_redundant && session.rng.random_bool(0.5) {
        damage_values(session);
    }
    match step {
        Step::Restart => restart(session).await,
        Step::SetReplicas => {
            let replicas: u32 = pick(&mut session.rng, &[1, 1, 1, 2, 3, 3, 5]);
            change_map(session, Method::PUT, "replicas", &format!(r#"{{"replicas":{replicas}}}"#)).await;
        }
        Step::ChangeGroups => change_groups(session, &map).await,
        Step::AddNode => add_node(session).await,
        Step::RemoveNode => remove_node(session).await?,
        Step::ReplaceDisks => replace_disks(session).await?,
        Step::BootWithoutVolumes => boot_without_volumes(session, is_redundant).await,
        Step::BootWithoutAnyVolume => boot_without_any_volume(session).await?,
        Step::RollBackDisk => {
            let (id, older) = choose_older_copy(session).await;
            session.swap_disk(id, older, "an older copy of its disk").await;
            session.maybe_interrupt(id).await;
        }
        Step::RunClone => run_clone(session).await,
        Step::DamageTable => {
            damage_table(session).await.expect("a stopped node's disk can be read and written")
        }
    }
    session.settle().await
}

/// Any number of nodes are down together, perhaps until they count as dead.
async fn restart(session: &mut OperatorSession) {
    let count = session.rng.random_range(1..=session.hosts.ids().len());
    let ids = session.some_hosts(count);
    for id in &ids {
        session.take_down(*id).await;
    }
    session.pause(0..2 * DEAD_AFTER_MS).await;
    for id in ids {
        session.start(id, "the same disk");
        session.pause(0..1_000).await;
    }
}

async fn change_map(session: &mut OperatorSession, method: Method, path: &str, body: &str) {
    session.command(method, path, body).await;
    let id = session.any_host();
    session.maybe_interrupt(id).await;
}

async fn change_groups(session: &mut OperatorSession, map: &ClusterMap) {
    let groups = Vec::from_iter(
        map.groups.iter().map(|view| view.group).filter(|group| *group != GroupId::CONTROLLER),
    );
    let (group, shard) = (pick(&mut session.rng, &groups).0, session.rng.random_range(0..SHARDS));
    match session.rng.random_range(0..8) {
        // These two are for disasters, and must be refused.
        0 => session.command(Method::PUT, &format!("given-up/{group}"), "{}").await,
        1 => session.command(Method::POST, "controller/rebuild?confirm=true", "").await,
        2 | 3 => change_map(session, Method::DELETE, &format!("groups/{group}"), "").await,
        4 | 5 if groups.len() < GROUPS_MAX => {
            change_map(session, Method::POST, "groups", r#"{"count":1}"#).await
        }
        _ => {
            change_map(
                session,
                Method::POST,
                &format!("shards/{shard}/move"),
                &format!(r#"{{"to":{group}}}"#),
            )
            .await
        }
    }
}

/// The first attempt may lack `--join`, which leaves the directory empty, or use another node's disk image, which is then replaced.
async fn add_node(session: &mut OperatorSession) {
    let template = session.any_host();
    let id = session.hosts.add(SeedSetting::Join);
    match session.rng.random_range(0..4) {
        0 => {
            session.hosts.host(id).seeds = SeedSetting::Forgotten;
            session.start(id, "an empty disk");
            session.pause(2_000..4_000).await;
            session.take_down(id).await;
            session.hosts.host(id).seeds = SeedSetting::Join;
            session.start(id, "the same disk");
        }
        1 => {
            let image = copy_disk(session, template);
            session.hosts.cluster.set_disk(id, image);
            session.start(id, &format!("a clone of the disk of n{template}"));
            session.pause(500..2_000).await;
            session.swap_disk(id, new_disk(), "an empty disk").await;
        }
        _ => session.start(id, "an empty disk"),
    }
    session.maybe_interrupt(id).await;
}

/// The operator may forget the drain, or not wait for it. It discards the disk if the cluster removes the node.
async fn remove_node(session: &mut OperatorSession) -> Result<(), Violation> {
    let id = session.any_host();
    if session.rng.random_bool(0.85) {
        change_map(session, Method::POST, &format!("nodes/{id}/drain"), "").await;
    }
    if session.rng.random_bool(0.85) {
        session.settle().await?;
    }
    session.command(Method::DELETE, &format!("nodes/{id}"), "").await;
    session.pause(2_000..3_000).await;
    if session.map()?.nodes.iter().any(|view| view.node.0 == id) {
        session.command(Method::POST, &format!("nodes/{id}/undrain"), "").await;
        return Ok(());
    }
    session.hosts.remove(id).await;
    session.failing_host.take_if(|failing| *failing == id);
    if id <= session.hosts.origin.founders {
        for other in session.hosts.ids() {
            session.hosts.host(other).seeds = SeedSetting::Join;
        }
    }
    Ok(())
}

/// Replaces one disk, or all in turn. In between it waits only for what the manual names.
async fn replace_disks(session: &mut OperatorSession) -> Result<(), Violation> {
    let count = if session.rng.random_bool(0.25) { session.hosts.ids().len() } else { 1 };
    for id in session.some_hosts(count) {
        maybe_forget_join(session, id);
        session.swap_disk(id, new_disk(), "an empty disk").await;
        session.maybe_interrupt(id).await;
        session.wait_until_ready(id, SETTLING_TIMEOUT).await?;
    }
    Ok(())
}

/// One or two nodes start on their empty mount points, beside the others.
async fn boot_without_volumes(session: &mut OperatorSession, is_redundant: bool) {
    let count = if is_redundant { session.rng.random_range(1..=2) } else { 1 };
    let mut volumes = Vec::new();
    for id in session.some_hosts(count) {
        maybe_forget_join(session, id);
        volumes.push((id, session.swap_disk(id, new_disk(), "its empty mount point").await));
    }
    session.pause(2_000..3 * DEAD_AFTER_MS).await;
    for (id, volume) in volumes {
        session.swap_disk(id, volume, "its volume").await;
        if let Err(unready) = session.wait_until_ready(id, MOUNT_TIMEOUT).await {
            session.hosts.note(&unready.what);
        }
    }
}

/// All machines go down together, and come back before their volumes.
async fn boot_without_any_volume(session: &mut OperatorSession) -> Result<(), Violation> {
    let ids = session.hosts.ids();
    let mut volumes = Vec::new();
    for id in &ids {
        session.take_down(*id).await;
        volumes.push(session.hosts.cluster.disk(*id));
        session.hosts.cluster.set_disk(*id, new_disk());
    }
    for id in &ids {
        maybe_forget_join(session, *id);
        session.start(*id, "its empty mount point");
    }
    session.pause(2_000..3 * DEAD_AFTER_MS).await;
    session.check_none_is_ready()?;
    for (id, volume) in ids.into_iter().zip(volumes) {
        session.swap_disk(id, volume, "its volume").await;
    }
    Ok(())
}

fn maybe_forget_join(session: &mut OperatorSession, id: u64) {
    let host = session.hosts.host(id);
    if host.seeds != SeedSetting::Members {
        host.seeds = pick(&mut session.rng, &[SeedSetting::Join, SeedSetting::Forgotten]);
    }
}

/// A copy of a host runs beside the original for a while, with the same node id.
async fn run_clone(session: &mut OperatorSession) {
    let (original, disk) = choose_older_copy(session).await;
    let id = session.hosts.add(SeedSetting::Join);
    session.hosts.host(id).node = original;
    session.hosts.cluster.set_disk(id, disk);
    session.start(id, &format!("an older copy of the disk of n{original}, with that id"));
    session.pause(1_000..DEAD_AFTER_MS).await;
    session.take_down(id).await;
    session.hosts.remove(id).await;
}

fn copy_disk(session: &mut OperatorSession, id: u64) -> SimulatedDisk {
    session.hosts.cluster.disk(id).duplicate().crash(session.rng.random())
}

fn snapshot_disks(session: &mut OperatorSession) {
    session.hosts.note("copy all disks");
    for id in session.hosts.ids() {
        let copy = copy_disk(session, id);
        session.disk_snapshots.insert(id, copy);
    }
}

/// Any host, and a copy of its disk that is seconds or whole steps old.
async fn choose_older_copy(session: &mut OperatorSession) -> (u64, SimulatedDisk) {
    let id = session.any_host();
    let copy = session.disk_snapshots.remove(&id).unwrap_or_else(|| copy_disk(session, id));
    // Peers learn a disk's position once a second, and cannot recognise a younger copy.
    session.pause(3_000..4_000).await;
    (id, copy)
}

fn failing_host(session: &mut OperatorSession) -> u64 {
    let any = session.any_host();
    *session.failing_host.get_or_insert(any)
}

/// Damages a running node's value files, which it notices only when it reads them.
fn damage_values(session: &mut OperatorSession) {
    let id = failing_host(session);
    let disk = session.hosts.cluster.disk(id);
    let files = disk.value_folder().and_then(|folder| folder.list().ok()).unwrap_or_default();
    for (file, bytes) in files.into_iter().filter(|(_, bytes)| *bytes > 0) {
        let offsets = (0..BAD_SECTORS_PER_FILE).map(|_| session.rng.random_range(0..bytes));
        let damaged = Vec::from_iter(offsets.filter(|offset| disk.damage_value_file(&file, *offset)));
        session.hosts.note(&format!("damage the value file {file} of n{id} at {damaged:?}"));
    }
}

/// Flips a bit in a log segment or a snapshot while its node is down.
async fn damage_table(session: &mut OperatorSession) -> Result<(), DiskError> {
    let id = failing_host(session);
    session.take_down(id).await;
    let (disk, mut candidates) = (session.hosts.cluster.disk(id), Vec::new());
    for name in disk.tables()? {
        let mut records = disk.open(&name)?.scan(0, 1 << 20)?;
        // No reader can tell a damaged last record of the log from a torn write.
        if name.starts_with("log-") {
            records.pop();
        }
        records.retain(|(_, record)| !record.is_empty());
        if !records.is_empty() {
            candidates.push((name, pick(&mut session.rng, &records)));
        }
    }
    if !candidates.is_empty() {
        let (name, (key, record)) = pick(&mut session.rng, &candidates);
        let (table, mut damaged) = (disk.open(&name)?, record.to_vec());
        damaged[session.rng.random_range(0..record.len())] ^= 1;
        table.put(key, &damaged)?;
        table.sync().await?;
        session.hosts.note(&format!("damage record {key} in {name} of n{id}"));
    }
    session.start(id, "the same disk");
    session.maybe_interrupt(id).await;
    Ok(())
}
