//! Makes this node's disk match the placement and the records, one slot at a time.
//!
//! A check compares the listings of all nodes, and reads the records only of chunks that are out of place. The node deletes those
//! that have no record, and fetches those that it is a keeper of. It deletes any other copy once all keepers have verified theirs.

use crate::aligned_sleep::sleep_aligned;
use crate::blob::{ChunkId, Slot};
use crate::fetch::{FetchOutcome, fetch_chunk};
use crate::holders::SlotHolders;
use crate::message::{ChunkError, Request};
use crate::node::ChunkNode;
use crate::pacing::DutyCycle;
use crate::placement::Placement;
use crate::schedule::{RepairBacklog, RepairJob};
use common::btree::CollectBTree;
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, stream};
use proto::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The period of the rounds over the slots that are due.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// The chunks that are fetched at once.
pub(crate) const FETCH_CONCURRENCY: usize = 2;

/// The most chunks that one request asks a keeper to verify.
const CONFIRM_CHUNKS_MAX: usize = 8;

/// The slots that are counted at once. Under load, a listing mostly waits behind chunk data.
const COUNT_CONCURRENCY: usize = 4;

/// Counting may take half of the time, because copying waits for it.
const COUNT_PAUSE_FACTOR: u32 = 1;

pub(crate) async fn run(node: &Arc<ChunkNode>) -> Infallible {
    // Two new disks that start in different slots restore different chunks.
    let (first, mut has_fetched) = (Slot((node.id.0 as u8).wrapping_mul(85)), false);
    loop {
        let mut pace = DutyCycle::new(COUNT_PAUSE_FACTOR);
        let mut slots = Slot::all();
        while let Some(placement) = node.cached_placement() {
            let is_due =
                |slot: &Slot| node.schedule.lock().begin(*slot, placement.generation, Instant::now());
            let due = Vec::from_iter(slots.by_ref().filter(is_due).take(COUNT_CONCURRENCY));
            if due.is_empty() {
                break;
            }
            join_all(due.into_iter().map(|slot| check_slot(node, &placement, slot, false))).await;
            pace.pause().await;
        }
        let job = node.schedule.lock().begin_job(first, Instant::now());
        if let Some((slot, placement)) = job.zip(node.cached_placement()) {
            let repaired = node.counters.lock().repaired_chunks;
            check_slot(node, &placement, slot, true).await;
            has_fetched |= node.counters.lock().repaired_chunks > repaired;
            continue;
        }
        if std::mem::take(&mut has_fetched) {
            node.request_census();
        }
        sleep_aligned(ROUND_INTERVAL).await;
    }
}

async fn check_slot(node: &Arc<ChunkNode>, placement: &Placement, slot: Slot, may_copy: bool) {
    let checking = async {
        let Some(mut check) = SlotCheck::count(node, placement, slot).await? else { return Ok(None) };
        if may_copy {
            check.copy().await?;
        }
        check.conclude()
    };
    match checking.await {
        Ok(None) => node.schedule.lock().finish(slot),
        Ok(Some(job)) => node.schedule.lock().queue(slot, job),
        Err(error) => tracing::debug!(node = %node.id, %slot, %error, "a slot is checked again later"),
    }
}

/// What is out of place in one slot.
struct SlotCheck<'a> {
    node: &'a Arc<ChunkNode>,
    placement: &'a Placement,
    slot: Slot,
    holders: SlotHolders,
    /// To fetch, each with its number of copies.
    missing: BTreeMap<ChunkId, usize>,
    /// To hand off.
    surplus: BTreeSet<ChunkId>,
    /// What a new disk waits for, each with its number of copies; empty on other disks.
    lacking: BTreeMap<ChunkId, usize>,
    /// Copying goes on if the records cannot be read: it is most urgent when nodes have failed.
    records_read: Result<(), ChunkError>,
}

impl<'a> SlotCheck<'a> {
    /// Compares the listings, and deletes what has no record. `None` if the slot cannot concern this node.
    async fn count(
        node: &'a Arc<ChunkNode>,
        placement: &'a Placement,
        slot: Slot,
    ) -> Result<Option<Self>, ChunkError> {
        node.store.open().await?;
        let (local, is_new_disk) = (node.store.list(slot).await?, node.is_new_disk());
        let may_keep = placement.is_member(node.id)
            && placement.targets(slot).iter().any(|target| *target == node.id || node.peers.is_full(*target));
        if local.is_empty() && !may_keep && !is_new_disk {
            return Ok(None);
        }
        let holders = SlotHolders::survey(node, placement, slot).await?;
        let mut misplaced = holders.chunks();
        misplaced.extend(&local);
        misplaced.retain(|&chunk| {
            let (is_keeper, is_here) = (holders.is_keeper(node.id, chunk), local.contains(&chunk));
            let is_awaited = is_new_disk && holders.lacks_copies(chunk, node.id);
            is_keeper != is_here
                || is_awaited
                || holders.keepers_without(chunk).any(|keeper| {
                    // A silent keeper must not cost a read for every chunk.
                    is_here && holders.silent.iter().all(|(silent, _)| *silent != keeper)
                })
        });
        let records_read = node.delete_garbage(&mut misplaced, &local).await;
        let with_copies = |chunk: &ChunkId| (*chunk, holders.copies(*chunk));
        let is_missing = |chunk: &&ChunkId| holders.keepers_without(**chunk).any(|keeper| keeper == node.id);
        let is_surplus = |chunk: &ChunkId| local.contains(chunk) && !holders.is_keeper(node.id, *chunk);
        let is_lacking = |chunk: &&ChunkId| {
            is_new_disk && holders.copies(**chunk) > 0 && holders.lacks_copies(**chunk, node.id)
        };
        let missing = misplaced.iter().filter(is_missing).map(with_copies).collect();
        let surplus = misplaced.iter().copied().filter(is_surplus).collect();
        let lacking = misplaced.iter().filter(is_lacking).map(with_copies).collect();
        let check = Self { node, placement, slot, holders, missing, surplus, lacking, records_read };
        check.hint_keepers(&misplaced);
        check.publish_backlog();
        Ok(Some(check))
    }

    /// Targets find their own missing chunks when the placement changes. They need a hint for a copy that stood in for theirs,
    /// and other members need one to stand in for this node.
    fn hint_keepers(&self, misplaced: &BTreeSet<ChunkId>) {
        let targets = self.placement.targets(self.slot);
        let needs_hint = |chunk: ChunkId, keeper: NodeId| match targets.contains(&keeper) {
            true => self.surplus.contains(&chunk) || self.lacking.contains_key(&chunk),
            false => targets.contains(&self.node.id),
        };
        let keepers = misplaced.iter().filter(|chunk| self.holders.copies(**chunk) > 0).flat_map(|&chunk| {
            self.holders.keepers_without(chunk).filter(move |keeper| needs_hint(chunk, *keeper))
        });
        for keeper in keepers.collect_set().into_iter().filter(|keeper| *keeper != self.node.id) {
            self.node.hint(keeper, [self.slot]);
        }
    }

    fn publish_backlog(&self) {
        let mut schedule = self.node.schedule.lock();
        *schedule.backlog_mut(self.slot) = RepairBacklog {
            missing: self.missing.len() as u64,
            surplus: self.surplus.len() as u64,
            lacking_copies: self.lacking.len() as u64,
            single_copies: self.lacking.values().filter(|copies| **copies == 1).count() as u64,
        };
        match self.holders.silent.first() {
            None => schedule.mark_counted(self.slot, self.placement.generation),
            Some((silent, error)) => {
                schedule.mark_uncounted(self.slot, format!("{silent} sent no listing: {error}"))
            }
        }
    }

    /// The next job in the slot. An error means that it must be checked again.
    fn conclude(self) -> Result<Option<RepairJob>, ChunkError> {
        if let Some(&fewest_copies) = self.missing.values().min() {
            return Ok(Some(RepairJob::Fetch { fewest_copies }));
        }
        if !self.surplus.is_empty() {
            return Ok(Some(RepairJob::HandOff));
        }
        if !self.lacking.is_empty() {
            return Err(ChunkError::Failed(format!("{} chunks lack copies", self.lacking.len())));
        }
        self.holders.require_complete().and(self.records_read).map(|()| None)
    }

    /// Does the most urgent job that can be done.
    async fn copy(&mut self) -> Result<(), ChunkError> {
        let mut failure = None;
        for copies in self.missing.values().copied().collect_set() {
            match self.fetch_missing(copies).await {
                // More urgent chunks of other slots come next.
                Ok(1..) if failure.is_none() => {
                    self.hint_waiting_nodes();
                    return Ok(());
                }
                // Chunks that are lost or fail must not hold up the slot's other work for good.
                Ok(_) => {}
                Err(error) => failure = Some(error),
            }
        }
        let handed_off = self.hand_off().await;
        let Some(error) = failure else { return handed_off };
        let left = self.missing.len();
        self.node.warn_rarely(format!(
            "this node cannot restore its copies of {left} chunks, and keeps trying: {error}"
        ));
        Err(error)
    }

    /// Once this node has all its chunks of the slot, ends the backoff of those that wait to hand off or to become ready.
    fn hint_waiting_nodes(&self) {
        let others = self.holders.listings().map(|(other, _)| other).filter(|other| *other != self.node.id);
        others.filter(|_| self.missing.is_empty()).for_each(|other| self.node.hint(other, [self.slot]));
    }

    /// Fetches the chunks that have this many `copies`; returns how many it has stored.
    async fn fetch_missing(&mut self, copies: usize) -> Result<usize, ChunkError> {
        let (node, placement) = (self.node, self.placement);
        let chunks = Vec::from_iter(self.missing.iter().filter(|it| *it.1 == copies).map(|it| *it.0));
        let fetch = |chunk| async move { fetch_chunk(node, chunk).await.map(|outcome| (chunk, outcome)) };
        let (mut fetches, mut outcome) =
            (stream::iter(chunks).map(fetch).buffer_unordered(FETCH_CONCURRENCY), Ok(0));
        while let Some(fetched) = fetches.next().await {
            let (chunk, is_stored) = match fetched {
                Ok((chunk, fetched)) => (chunk, fetched == FetchOutcome::Stored),
                Err(error) => {
                    outcome = Err(error);
                    continue;
                }
            };
            outcome = outcome.map(|stored| stored + usize::from(is_stored));
            self.missing.remove(&chunk);
            let mut schedule = node.schedule.lock();
            let backlog = schedule.backlog_mut(self.slot);
            backlog.missing = self.missing.len() as u64;
            if self.lacking.remove(&chunk).is_some() {
                backlog.single_copies = backlog.single_copies.saturating_sub((copies == 1).into());
                if is_stored && copies + 1 < placement.targets(self.slot).len() {
                    self.lacking.insert(chunk, copies + 1);
                }
                backlog.lacking_copies = self.lacking.len() as u64;
            }
        }
        self.publish_backlog();
        outcome
    }

    async fn hand_off(&mut self) -> Result<(), ChunkError> {
        let (node, generation) = (self.node, self.placement.generation);
        let mut by_keepers = BTreeMap::<Vec<NodeId>, Vec<ChunkId>>::new();
        for &chunk in self.surplus.iter().filter(|it| self.holders.keepers_without(**it).next().is_none()) {
            by_keepers.entry(self.holders.keepers(chunk).collect()).or_default().push(chunk);
        }
        // Too few nodes may be up, or have room, to hold all copies. And without its own listing, a full node would take nodes
        // behind it for keepers, which may be handing off to it.
        let is_listed = self.holders.silent.iter().all(|(silent, _)| *silent != node.id);
        by_keepers.retain(|keepers, _| is_listed && keepers.len() >= self.placement.copies);
        let mean_bytes = node.store.mean_data_bytes(self.slot);
        for (keepers, chunks) in &by_keepers {
            for batch in chunks.chunks(CONFIRM_CHUNKS_MAX) {
                node.repair_limiter.acquire(batch.len() as u64 * mean_bytes).await;
                let request = Request::Confirm { generation, chunks: batch.to_vec() };
                let confirmed =
                    try_join_all(keepers.iter().map(|keeper| node.request_chunks(*keeper, &request))).await?;
                for chunk in batch.iter().filter(|chunk| confirmed.iter().all(|held| held.contains(chunk))) {
                    node.remove_surplus(*chunk, generation).await?;
                    self.surplus.remove(chunk);
                }
                node.schedule.lock().backlog_mut(self.slot).surplus = self.surplus.len() as u64;
            }
        }
        match self.surplus.len() {
            0 => Ok(()),
            left => Err(ChunkError::Failed(format!("{left} chunks have not reached their keepers"))),
        }
    }
}
