//! The chunks that have a record and no intact copy. They are listed in keys, so the finding outlives every process.
//!
//! The list is evidence for the operator and decides nothing: [`is_lost`] asks the nodes again before any data is given up. An
//! entry goes when its blob is released or a copy turns up.

use crate::blob::{CHUNK_BYTES, ChunkId, Slot};
use crate::holders::SlotHolders;
use crate::message::ChunkError;
use crate::node::ChunkNode;
use crate::reader::{read_chunk, sources};
use crate::records::{Records, decode};
use client::{Error, Value};
use common::btree::CollectBTree;
use proto::Code;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Followed by a slot. The value is the slot's lost chunks, in order.
const PREFIX: &str = "nodes/lost/";

/// The most chunks that are listed for a slot, which bounds the list to 6 MB. The census counts all, and lists more once these
/// are given up.
const SLOT_CHUNKS_MAX: usize = 1_024;

/// All listed chunks.
pub(crate) async fn read(records: &Records) -> Result<Vec<ChunkId>, Error> {
    let (mut scan, mut chunks) = (records.scan(PREFIX), Vec::new());
    while let Some(page) = scan.next_page().await? {
        for record in &page.records {
            chunks.extend(decode::<Vec<ChunkId>>(&record.key, &record.value)?);
        }
    }
    Ok(chunks)
}

/// Lists those of `chunks`, for which no copy was found, that an owner still needs. Returns how many these are.
pub(crate) async fn record(node: &ChunkNode, slot: Slot, chunks: &[ChunkId]) -> Result<usize, ChunkError> {
    let listed = match chunks {
        [] => Vec::new(),
        _ => node
            .records
            .get::<Vec<ChunkId>>(&key_of(slot))
            .await?
            .map(|(_, listed)| listed)
            .unwrap_or_default(),
    };
    let (known, new): (Vec<ChunkId>, Vec<_>) = chunks.iter().partition(|it| listed.binary_search(it).is_ok());
    let lost = needed(&node.records, &new).await?;
    // A restore writes records before their chunks.
    if !lost.is_empty() && !node.is_restoring() {
        let add = |listed: &mut BTreeSet<ChunkId>| {
            let room = SLOT_CHUNKS_MAX.saturating_sub(listed.len());
            let new = Vec::from_iter(lost.iter().filter(|chunk| !listed.contains(chunk)).take(room).copied());
            listed.extend(new);
        };
        if update(&node.records, slot, add).await? {
            node.request_census();
            node.warn_rarely(format!(
                "chunks such as {} have no intact copy on any running node: see `flotilla damage list`",
                lost[0]
            ));
        }
    }
    Ok(known.len() + lost.len())
}

/// Those of `chunks` whose blobs are committed and not released.
pub(crate) async fn needed(records: &Records, chunks: &[ChunkId]) -> Result<Vec<ChunkId>, Error> {
    let live = records.find_live(chunks.iter().map(|chunk| chunk.blob).collect()).await?;
    Ok(chunks.iter().copied().filter(|chunk| live.contains(&chunk.blob)).collect())
}

/// Takes the chunks off the list that are no longer needed or have a copy again. Returns how many are left.
pub(crate) async fn review(node: &Arc<ChunkNode>) -> Result<usize, ChunkError> {
    let (listed, placement) = (read(&node.records).await?, node.placement().await?);
    let mut lost = needed(&node.records, &listed).await?.collect_set();
    for chunks in listed.chunk_by(|one, next| one.slot() == next.slot()) {
        let holders = SlotHolders::survey(node, &placement, chunks[0].slot()).await?;
        for chunk in chunks.iter().filter(|chunk| holders.copies(**chunk) > 0) {
            // A node that has crashed may list a copy that it had found corrupt.
            if lost.contains(chunk) && is_lost(node, *chunk).await == Ok(false) {
                lost.remove(chunk);
            }
        }
        let gone = chunks.iter().filter(|chunk| !lost.contains(chunk)).collect_set();
        if !gone.is_empty() {
            update(&node.records, chunks[0].slot(), |listed| listed.retain(|it| !gone.contains(it))).await?;
            node.request_census();
        }
    }
    Ok(lost.len())
}

/// Reads a chunk from all nodes, dead ones too. Fails unless one has a copy, or all say that they have none.
pub(crate) async fn is_lost(node: &Arc<ChunkNode>, chunk: ChunkId) -> Result<bool, proto::Error> {
    match read_chunk(node, &sources(node, chunk).await?, chunk, 0..CHUNK_BYTES as u64).await {
        Err(error) if error.code == Code::Internal => Ok(true),
        read => read.map(|_| false),
    }
}

fn key_of(slot: Slot) -> String {
    format!("{PREFIX}{slot}")
}

/// Applies `change` to a slot's list; returns whether that changed it.
async fn update(
    records: &Records,
    slot: Slot,
    change: impl Fn(&mut BTreeSet<ChunkId>),
) -> Result<bool, Error> {
    let key = key_of(slot);
    loop {
        let (found, before) = records.get::<Vec<ChunkId>>(&key).await?.unzip();
        let before = before.unwrap_or_default().collect_set();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(false);
        }
        let value = (!after.is_empty()).then(|| proto::encode(&Vec::from_iter(after)));
        if records.write_bookkeeping(&key, Value::unchanged(found.as_ref()), value).await? {
            return Ok(true);
        }
    }
}
