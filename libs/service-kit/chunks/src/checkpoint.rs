//! What a node remembers about its chunks across a restart, so that it need not list and compare them all again.
//!
//! ```text
//! state/checkpoint   the encoded Checkpoint · CRC-32
//! ```
//! Only `complete_for` must be right. The rest may be seconds old after a crash, which the next census makes up for. Without a
//! readable file, the node treats its disk as new, unless an earlier release has used it.

use crate::blob::{ChunkId, SLOTS, Slot};
use crate::census;
use crate::node::ChunkNode;
use crate::store::Usage;
use bincode::{Decode, Encode};
use proto::Incarnation;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::time::Instant;

/// How often a changed checkpoint is saved, and how often the node looks whether its new disk is complete.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct Checkpoint {
    /// The identity that the node had when the cluster last had all copies with this disk. A directory that was put back from an
    /// older copy gets another one.
    complete_for: Option<Incarnation>,
    /// The placement under which all slots but `unchecked` were checked.
    generation: u64,
    unchecked: Vec<Slot>,
    /// By slot.
    usage: Vec<Usage>,
    corrupt: Vec<ChunkId>,
    /// Whether the process stopped with no write in flight and no hint undelivered.
    is_clean: bool,
}

impl Checkpoint {
    fn encode(&self) -> Vec<u8> {
        let mut file = proto::encode(self);
        file.extend(crc32fast::hash(&file).to_le_bytes());
        file
    }

    fn decode(file: &[u8]) -> Option<Self> {
        let (body, checksum) = file.split_last_chunk()?;
        let is_intact = crc32fast::hash(body) == u32::from_le_bytes(*checksum);
        is_intact.then(|| proto::decode::<Self>(body).ok())?.filter(|it| it.usage.len() == SLOTS)
    }

    fn of(node: &ChunkNode, is_clean: bool) -> Self {
        let generation = node.cached_placement().map_or(0, |placement| placement.generation);
        let unchecked = Vec::from_iter(node.schedule.lock().unchecked_slots(generation));
        let (usage, corrupt) = node.store.export_state();
        Self { complete_for: *node.complete_for.lock(), generation, unchecked, usage, corrupt, is_clean }
    }
}

/// Reads the checkpoint into `node`, once per process.
pub(crate) async fn load(node: &ChunkNode) -> io::Result<()> {
    let load = async || {
        let checkpoint = match node.store.read_checkpoint().await {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) if crate::store::is_corruption(&error) => None,
            read => Checkpoint::decode(&read?),
        };
        if !checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.is_clean) {
            node.request_census();
        }
        let Some(Checkpoint { complete_for, generation, unchecked, usage, corrupt, .. }) = checkpoint else {
            // An upgrade is a plain restart: a full node, say, must not become unready by it.
            if node.store.predates_checkpoints().await? {
                *node.complete_for.lock() = node.incarnation();
            }
            return Ok(());
        };
        node.store.import_state(usage, corrupt);
        *node.complete_for.lock() = complete_for;
        // A node that leaves must not overlook a chunk that it accepted just before a crash.
        if !node.is_new_disk() && node.is_staying() {
            node.schedule.lock().resume(generation, &unchecked);
        }
        Ok(())
    };
    node.checkpoint_loaded.get_or_try_init(load).await.copied()
}

/// Saves the checkpoint of a node whose background tasks have ended.
pub(crate) async fn save_at_stop(node: &ChunkNode) -> io::Result<()> {
    if !node.checkpoint_loaded.initialized() || node.cached_placement().is_none() {
        return Ok(());
    }
    node.store.write_checkpoint(Checkpoint::of(node, node.owes_nothing()).encode().into()).await
}

/// Notices that a new disk is complete, and saves the checkpoint when it has changed.
pub(crate) async fn run(node: &ChunkNode) -> Infallible {
    let mut saved: Option<(Checkpoint, Instant)> = None;
    let mut was_complete = !node.is_new_disk();
    loop {
        if node.store.take_was_emptied() || (was_complete && node.is_new_disk()) {
            *node.complete_for.lock() = None;
            node.schedule.lock().start_over();
        }
        mark_if_complete(node).await;
        was_complete = !node.is_new_disk();
        let complete_for = *node.complete_for.lock();
        if saved
            .as_ref()
            .is_none_or(|(old, at)| old.complete_for != complete_for || at.elapsed() >= SAVE_INTERVAL)
        {
            let checkpoint = Checkpoint::of(node, false);
            let is_saved = saved.as_ref().is_some_and(|(old, _)| *old == checkpoint);
            let written =
                if is_saved { Ok(()) } else { node.store.write_checkpoint(checkpoint.encode().into()).await };
            if let Err(error) = &written {
                node.warn_rarely(format!(
                    "cannot save the state of the chunks, so a restart checks more: {error}"
                ));
            }
            let unsaved = Checkpoint { complete_for, ..Checkpoint::default() };
            saved = Some((written.map_or(unsaved, |()| checkpoint), Instant::now()));
        }
        crate::aligned_sleep::sleep_aligned(if node.is_new_disk() {
            POLL_INTERVAL
        } else {
            5 * POLL_INTERVAL
        })
        .await;
    }
}

async fn mark_if_complete(node: &ChunkNode) {
    let was_whole = |generation| node.schedule.lock().was_whole(generation);
    if !node.is_new_disk()
        || !node.cached_placement().is_some_and(|placement| was_whole(placement.generation))
    {
        return;
    }
    // The cached placement may be from before this disk was a member, and then has asked nothing of it.
    let (incarnation, Ok(placement)) = (node.incarnation(), node.refresh_placement().await) else { return };
    if was_whole(placement.generation)
        && (placement.is_member(node.id) || node.is_draining())
        && is_old_disk_expendable(node, placement.generation).await
    {
        *node.complete_for.lock() = incarnation;
    }
}

/// Whether the disk that this one has replaced, if any, holds no chunk's last copy. The repair has read all that it copied, but
/// only a census shows a chunk that no node lists.
async fn is_old_disk_expendable(node: &ChunkNode, generation: u64) -> bool {
    if !node.cluster.has_replaced_disk() {
        return true;
    }
    // A long list of losses is not read in every round.
    if node.last_census.lock().lost_chunks > 0 {
        return false;
    }
    let census = census::read(node).await;
    census.is_ok_and(|it| it.generation >= generation && it.lost_chunks + it.chunks_with(0) == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stored form is stable, and any damage makes it unreadable.
    #[test]
    fn golden_checkpoint() {
        let checkpoint = Checkpoint {
            complete_for: Some(Incarnation(9)),
            generation: 4,
            unchecked: vec![Slot(7)],
            usage: vec![Usage { chunks: 1, bytes: 1 }; SLOTS],
            corrupt: Vec::new(),
            is_clean: true,
        };
        let file = checkpoint.encode();
        assert_eq!(file[1..file.len() - 4], [&[1, 9, 4, 1, 7, 251, 0, 1][..], &[1; 512], &[0, 1]].concat());
        assert_eq!(Checkpoint::decode(&file), Some(checkpoint));
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 16;
            assert_eq!((Checkpoint::decode(&damaged), Checkpoint::decode(&file[..at])), (None, None));
        }
    }
}
