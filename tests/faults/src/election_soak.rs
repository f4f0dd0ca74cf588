//! Counts the elections of a cluster in which no node fails, while its CPUs are overcommitted and its packets are lost.
//! Every one of them is unnecessary, unless a leader asked for it by transferring its leadership.

use crate::field::Field;
use crate::options::{NetworkChoice, Options};
use anyhow::{Context, Result, ensure};
use client::Client;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

const NODES: u64 = 3;
const GROUPS: u32 = 4;
const WRITERS: u64 = 8;

/// The share of the packets to each node that is dropped.
const LOSS_PERCENT: u32 = 5;

/// Busy threads per CPU, beside the nodes and their clients.
const OVERCOMMIT: usize = 2;

/// What a node logs when it gives a group away, and when it takes its leader for crashed.
const TRANSFER_LINE: &str = "transferring leadership";
const CRASH_LINE: &str = "peer's process has ended";

/// What happened during a soak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ElectionCounts {
    /// New terms of all groups, the controller included, that no transfer explains.
    pub elections: u64,
    /// Leadership transfers, as of a node that finds itself slow.
    pub transfers: u64,
    /// How often a node took a live leader for crashed.
    pub false_crashes: u64,
    /// Acknowledged writes.
    pub writes: u64,
}

/// Runs the soak for `length`, with the nodes' data and logs in `folder`.
///
/// # Errors
/// If the harness fails, as on a machine without network namespaces.
pub async fn count_elections(binary: &Path, folder: &Path, length: Duration) -> Result<ElectionCounts> {
    let network = NetworkChoice::Namespaces;
    let options = Options { nodes: NODES, groups: GROUPS, network, ..Options::small(binary, folder) };
    let field = Field::prepare(&options, binary).await?;
    field.start().await?;
    let client = Client::connect(field.seeds()).await?;
    let (terms_before, transfers_before) = (sum_terms(&field).await?, count_lines(folder, TRANSFER_LINE)?);

    field.network.lock().await.lose(&field.first().collect::<Vec<_>>(), LOSS_PERCENT)?;
    let (busy, writes) = (BusyThreads::start()?, Arc::new(AtomicU64::new(0)));
    let writers: JoinSet<()> = (0..WRITERS).map(|id| write(client.clone(), id, writes.clone())).collect();
    tokio::time::sleep(length).await;
    drop((writers, busy));
    field.network.lock().await.heal()?;

    let new_terms = sum_terms(&field).await? - terms_before;
    let transfers = count_lines(folder, TRANSFER_LINE)? - transfers_before;
    Ok(ElectionCounts {
        elections: new_terms.saturating_sub(transfers),
        transfers,
        false_crashes: count_lines(folder, CRASH_LINE)?,
        writes: writes.load(Ordering::Relaxed),
    })
}

/// Writes to a hundred keys in turn, until it is aborted.
async fn write(client: Client, id: u64, acknowledged: Arc<AtomicU64>) {
    for key in (0..100).cycle() {
        if client.put(format!("{id}/{key}"), "value").await.is_ok() {
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// The sum of each group's highest term on any node.
async fn sum_terms(field: &Field) -> Result<u64> {
    let mut terms: BTreeMap<u64, u64> = BTreeMap::new();
    for node in field.first() {
        let status =
            field.admin.look(node, "/v1/status").await.with_context(|| format!("n{node} is silent"))?;
        for replica in status["groups"].as_array().into_iter().flatten() {
            let (group, term) = replica["id"].as_u64().zip(replica["term"].as_u64()).context("no term")?;
            let highest = terms.entry(group).or_default();
            *highest = term.max(*highest);
        }
    }
    ensure!(terms.len() == GROUPS as usize + 1, "the nodes report other groups than expected: {terms:?}");
    Ok(terms.values().sum())
}

/// How often the nodes have logged `message`.
fn count_lines(folder: &Path, message: &str) -> Result<u64> {
    let log = |node| std::fs::read_to_string(folder.join(format!("n{node}.log")));
    (1..=NODES).map(|node| Ok(log(node)?.matches(message).count() as u64)).sum()
}

/// Threads that spin until this is dropped.
struct BusyThreads {
    stop: Arc<AtomicBool>,
}

impl BusyThreads {
    fn start() -> Result<Self> {
        let busy = Self { stop: Arc::default() };
        for _ in 0..OVERCOMMIT * std::thread::available_parallelism()?.get() {
            let stop = busy.stop.clone();
            std::thread::Builder::new().name("busy".to_owned()).spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })?;
        }
        Ok(busy)
    }
}

impl Drop for BusyThreads {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
