//! Compares what should exist with what does: one node scans the blobs' records, and counts each chunk's copies in the nodes'
//! listings. It hints whatever is out of place to the node concerned, and lists the chunks that are [lost](crate::losses).
//!
//! The progress is a key, so a restart or another node continues a census instead of repeating it. Records are ordered by blob and
//! listings by slot, so a large cluster's records are scanned several times, each time for as many slots as fit into a budget.

pub(crate) mod record;

use crate::aligned_sleep::sleep_aligned;
use crate::blob::{Blob, ChunkId, SLOTS, Slot};
use crate::holders::SlotHolders;
use crate::losses;
use crate::message::ChunkError;
use crate::node::ChunkNode;
use crate::pacing::DutyCycle;
use crate::records::{COMMITTED, parse_blob_record};
use crate::status::{ChunkCensus, empty_copy_counts};
use client::Value;
use common::btree::CollectBTree;
use proto::{NodeId, WritePrecondition};
use record::{CensusRecord, CensusTally, CensusTrigger, KEY};
use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often every node reads the census and the losses.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How often a running census saves its progress.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// The most names of chunks that one scan keeps, at 20 bytes each. A single slot may exceed it.
const BATCH_CHUNKS_MAX: usize = 1 << 20;

/// A census works a quarter of the time.
const PAUSE_FACTOR: u32 = 3;

/// Watching a long list of losses takes at most a twentieth of the time.
const LOSSES_PAUSE_FACTOR: u32 = 20;

/// The longest pause for each listed chunk, and for all of them.
const LOSS_PAUSE_MAX: Duration = Duration::from_millis(500);
const LOSSES_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The last census, and the losses as they are listed now.
pub(crate) async fn read(node: &ChunkNode) -> Result<ChunkCensus, client::Error> {
    let record = node.records.get::<CensusRecord>(KEY).await?.map(|(_, record)| record);
    Ok(summarise(record.and_then(|record| record.last).as_ref(), losses::read(&node.records).await?.len()))
}

/// The chunks that have no copy without `leaver`; `None` until a census of `generation` has not counted its copies.
pub(crate) async fn count_without(
    node: &ChunkNode,
    leaver: NodeId,
    generation: u64,
) -> Result<Option<u64>, client::Error> {
    let last = node.records.get::<CensusRecord>(KEY).await?.and_then(|(_, record)| record.last);
    let last = last.filter(|last| last.generation == generation && !last.heard.contains(&leaver));
    if last.is_none() {
        node.request_census();
    }
    Ok(last.map(|last| last.by_copies[0]))
}

fn summarise(last: Option<&CensusTally>, lost_chunks: usize) -> ChunkCensus {
    let unknown = ChunkCensus { lost_chunks: lost_chunks as u64, ..ChunkCensus::default() };
    last.map_or(unknown.clone(), |last| ChunkCensus {
        by_copies: last.by_copies.clone(),
        generation: last.generation,
        counted_nodes: last.heard.iter().map(|node| node.0).collect(),
        copies_wanted: last.copies_wanted as u64,
        ended_ms: Some(last.saved_ms),
        took_ms: last.saved_ms.saturating_sub(last.began_ms),
        is_partial: last.is_partial,
        ..unknown
    })
}

pub(crate) async fn run(node: &Arc<ChunkNode>) -> Infallible {
    // Set from when this node empties the list of losses until it begins a census.
    let losses_ended = AtomicBool::new(false);
    tokio::select! {
        biased;
        never = count_when_due(node, &losses_ended) => never,
        never = watch_losses(node, &losses_ended) => never,
    }
}

/// Keeps the figures of this node's metrics current. The first member also takes mended chunks off the list.
async fn watch_losses(node: &Arc<ChunkNode>, losses_ended: &AtomicBool) -> Infallible {
    loop {
        let began = Instant::now();
        let watching = async {
            let census = read(node).await?;
            let listed = census.lost_chunks;
            *node.last_census.lock() = census;
            if listed > 0 && node.is_first_responsive_member() && losses::review(node).await? == 0 {
                losses_ended.store(true, Ordering::Relaxed);
            }
            Ok::<_, ChunkError>(listed)
        };
        match watching.await {
            Ok(listed) => sleep(losses_pause(began.elapsed(), listed)).await,
            Err(error) => tracing::debug!(node = %node.id, %error, "the lost chunks were not read"),
        }
        sleep_aligned(POLL_INTERVAL).await;
    }
}

/// A slow round over a short list has waited for a shard or a node. The list is most likely to change right after such an outage.
fn losses_pause(took: Duration, listed_chunks: u64) -> Duration {
    let pause_max = LOSS_PAUSE_MAX * u32::try_from(listed_chunks).unwrap_or(u32::MAX);
    (took * LOSSES_PAUSE_FACTOR).min(pause_max).min(LOSSES_PAUSE_MAX)
}

async fn count_when_due(node: &Arc<ChunkNode>, losses_ended: &AtomicBool) -> Infallible {
    // Set while a request waits: the requests so far, and the censuses that began too early to answer them.
    let mut awaited = None;
    loop {
        sleep_aligned(POLL_INTERVAL).await;
        if let Err(error) = poll(node, &mut awaited, losses_ended).await {
            tracing::debug!(node = %node.id, %error, "the census of chunks is continued later");
        }
    }
}

async fn poll(
    node: &Arc<ChunkNode>,
    awaited: &mut Option<(u64, u64)>,
    losses_ended: &AtomicBool,
) -> Result<(), ChunkError> {
    let (requests, placement) = (node.open_census_requests(), node.placement().await?);
    let (stored, record) = node.records.get::<CensusRecord>(KEY).await?.unzip();
    let mut record = record.unwrap_or_default();
    if let Some((answered, _)) = awaited.take_if(|(_, begun)| *begun != record.begun) {
        node.close_census_requests(answered);
        return Ok(());
    }
    *awaited = requests.map(|requests| (requests, record.begun));
    let now_ms = node.records.now_ms().await?;
    let trigger = CensusTrigger {
        node: node.id,
        now_ms,
        generation: placement.generation,
        interval_ms: node.config.sweep_interval_ms,
        is_requested: awaited.is_some(),
    };
    // A verification has read every chunk, which costs more than a census, so it does not wait for the rest between two.
    // Nor does the end of all losses: their stale count would keep a dead node from being removed.
    let follows_losses = record.running.is_none() && losses_ended.swap(false, Ordering::Relaxed);
    let is_urgent =
        follows_losses || (record.running.is_none() && node.verifications.awaits_next_census(record.begun));
    if !is_urgent && !record.is_due(&trigger) {
        return Ok(());
    }
    record.begun += u64::from(record.running.is_none());
    let tally = record.running.take().map_or_else(
        || CensusTally {
            node: node.id,
            generation: placement.generation,
            copies_wanted: placement.copies,
            began_ms: now_ms,
            saved_ms: now_ms,
            next_slot: 0,
            by_copies: empty_copy_counts(placement.copies),
            heard: BTreeSet::new(),
            is_partial: false,
        },
        |running| CensusTally { node: node.id, ..running },
    );
    let (unchanged, pace) = (Value::unchanged(stored.as_ref()), DutyCycle::new(PAUSE_FACTOR));
    let counted = CensusRun { node, record, tally, unchanged, saved: Instant::now(), pace }.count().await;
    // It may have failed before it was recorded as running.
    losses_ended.fetch_or(follows_losses && counted.is_err(), Ordering::Relaxed);
    counted
}

/// This node's part of a census.
struct CensusRun<'a> {
    node: &'a Arc<ChunkNode>,
    record: CensusRecord,
    tally: CensusTally,
    /// Holds until another node takes over.
    unchanged: WritePrecondition,
    saved: Instant,
    pace: DutyCycle,
}

impl CensusRun<'_> {
    async fn count(mut self) -> Result<(), ChunkError> {
        self.save().await?;
        while self.tally.next_slot < SLOTS {
            for chunks in self.scan_records().await? {
                self.count_slot(Slot(self.tally.next_slot as u8), chunks).await?;
                self.tally.next_slot += 1;
                if self.tally.next_slot < SLOTS {
                    self.pause().await?;
                }
            }
        }
        self.save().await
    }

    async fn pause(&mut self) -> Result<(), ChunkError> {
        self.pace.pause().await;
        if self.saved.elapsed() < SAVE_INTERVAL { Ok(()) } else { self.save().await }
    }

    async fn save(&mut self) -> Result<(), ChunkError> {
        let (records, taken_over) = (&self.node.records, || ChunkError::Failed("another node counts".into()));
        self.tally.saved_ms = records.now_ms().await?;
        self.record.running = Some(self.tally.clone());
        if self.tally.next_slot == SLOTS {
            self.record.finish();
        }
        let value = proto::encode(&self.record);
        if !records.write_bookkeeping(KEY, self.unchanged, Some(value)).await? {
            return Err(taken_over());
        }
        let stored = records.get::<CensusRecord>(KEY).await?.filter(|(_, stored)| *stored == self.record);
        (self.unchanged, self.saved) =
            (Value::unchanged(Some(&stored.ok_or_else(taken_over)?.0)), Instant::now());
        Ok(())
    }

    /// The committed chunks of the next slots, at least one.
    async fn scan_records(&mut self) -> Result<VecDeque<Vec<ChunkId>>, ChunkError> {
        let mut batch = SlotBatch::new(self.tally.next_slot, BATCH_CHUNKS_MAX);
        let mut scan = self.node.records.scan(COMMITTED);
        while let Some(page) = scan.next_page().await? {
            let blobs =
                page.records.iter().filter_map(|record| parse_blob_record(&record.key, &record.value));
            blobs.flat_map(Blob::chunks).for_each(|chunk| batch.add(chunk));
            self.pause().await?;
        }
        Ok(batch.slots)
    }

    async fn count_slot(&mut self, slot: Slot, expected: Vec<ChunkId>) -> Result<(), ChunkError> {
        let (node, expected) = (self.node, expected.collect_set());
        let placement = node.placement().await?;
        let mut holders = SlotHolders::survey(node, &placement, slot).await?;
        let mut unlisted =
            Vec::from_iter(expected.iter().copied().filter(|chunk| holders.copies(*chunk) == 0));
        if !unlisted.is_empty() {
            // A chunk that is being handed off can slip between two nodes' listings, but not twice.
            holders = SlotHolders::survey(node, &placement, slot).await?;
            unlisted.retain(|chunk| holders.copies(*chunk) == 0);
        }
        // Chunks of blobs that were deleted since the scan are in no listing either.
        let without_copy = match holders.silent.is_empty() {
            true => losses::record(node, slot, &unlisted).await?,
            false => losses::needed(&node.records, &unlisted).await?.len(),
        };
        self.tally.by_copies[0] += without_copy as u64;
        let copies_max = self.tally.by_copies.len() - 1;
        for copies in expected.iter().map(|chunk| holders.copies(*chunk)).filter(|copies| *copies > 0) {
            self.tally.by_copies[copies.min(copies_max)] += 1;
        }
        self.tally.heard.extend(holders.listings().map(|(holder, _)| holder));
        self.tally.is_partial |= !holders.silent.is_empty();
        hint_misplaced(node, slot, &holders, &expected);
        Ok(())
    }
}

/// Tells each node that has answered what it lacks, and what it holds needlessly.
fn hint_misplaced(node: &ChunkNode, slot: Slot, holders: &SlotHolders, expected: &BTreeSet<ChunkId>) {
    let mut has_work = holders.listings().map(|(holder, _)| (holder, false)).collect_map();
    for &chunk in expected.iter().filter(|chunk| holders.copies(**chunk) > 0) {
        for (holder, has_work) in &mut has_work {
            *has_work |= holders.is_keeper(*holder, chunk) != holders.holds(*holder, chunk);
        }
    }
    for (holder, listing) in holders.listings() {
        node.hint(holder, has_work[&holder].then_some(slot));
        // Mostly chunks that were written since the scan. The holder reads their records before it deletes any.
        node.hint_chunks(holder, listing.difference(expected).copied());
    }
}

/// The chunks of consecutive slots. It gives up its last slots to stay within its budget.
struct SlotBatch {
    first_slot: usize,
    slots: VecDeque<Vec<ChunkId>>,
    /// The chunks that may still be added.
    room: isize,
}

impl SlotBatch {
    fn new(first_slot: usize, chunks_max: usize) -> Self {
        Self { first_slot, slots: vec![Vec::new(); SLOTS - first_slot].into(), room: chunks_max as isize }
    }

    fn add(&mut self, chunk: ChunkId) {
        let at = chunk.slot().index().checked_sub(self.first_slot);
        let Some(slot) = at.and_then(|at| self.slots.get_mut(at)) else { return };
        slot.push(chunk);
        self.room -= 1;
        while self.room < 0 && self.slots.len() > 1 {
            self.room += self.slots.pop_back().map_or(0, |dropped| dropped.len() as isize);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blob::BlobId;

    /// A round that has waited out an outage does not keep a mended chunk listed, and a long list is still paced.
    #[test]
    fn an_outage_does_not_delay_the_review_of_losses() {
        let pauses = [0, 1, 50_000].map(|listed| losses_pause(Duration::from_secs(8), listed));
        assert_eq!(pauses, [Duration::ZERO, LOSS_PAUSE_MAX, LOSSES_PAUSE_MAX]);
        assert_eq!(losses_pause(Duration::from_secs(1), 50_000), Duration::from_secs(20));
    }

    /// Batches stay within their budget, and together hold every chunk once.
    #[test]
    fn batches_are_bounded_and_complete() {
        let blob = Blob { id: BlobId([3; 16]), length: 10_000 * crate::CHUNK_BYTES as u64 };
        let (mut next_slot, mut seen, mut scans) = (0, Vec::new(), 0);
        while next_slot < SLOTS {
            let mut batch = SlotBatch::new(next_slot, 1_000);
            for chunk in blob.chunks() {
                batch.add(chunk);
                assert!(batch.slots.iter().map(Vec::len).sum::<usize>() <= 1_000);
            }
            (next_slot, scans) = (next_slot + batch.slots.len(), scans + 1);
            seen.extend(batch.slots.into_iter().flatten());
        }
        seen.sort();
        assert!(seen == Vec::from_iter(blob.chunks()) && scans == 11, "{scans} scans");
    }
}
