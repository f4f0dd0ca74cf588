//! Whether the next node may be taken down, as far as chunks go: a node on a new disk waits until the cluster has its copies again.

use crate::checkpoint;
use crate::node::ChunkNode;
use crate::schedule::RepairBacklog;

/// What the node waits for. On a disk that was complete before, it asks no other node.
pub(crate) async fn missing_copies(node: &ChunkNode) -> Option<String> {
    if !node.cluster_stores_chunks() {
        // This disk has missed nothing, so a restart soon after the first chunk need not count.
        *node.complete_for.lock() = node.incarnation();
        return None;
    }
    if let Err(error) = checkpoint::load(node).await {
        return Some(format!("the state of the chunks cannot be read: {error}"));
    }
    if !node.is_new_disk() {
        return None;
    }
    // This also starts the repair.
    let placement = match node.placement().await {
        Ok(placement) => placement,
        Err(error) => return Some(format!("the placement of chunks is not known yet: {error}")),
    };
    if node.cluster.has_replaced_disk() && node.schedule.lock().was_whole(placement.generation) {
        let lost = node.last_census.lock().lost_chunks;
        return Some(match lost {
            0 => "chunks are being counted without the previous disk".to_owned(),
            _ => format!(
                "the previous disk may hold the only copies of {lost} chunks: put it back, or give up what `flotilla damage list` names"
            ),
        });
    }
    let (RepairBacklog { lacking_copies, single_copies, .. }, uncounted) = {
        let schedule = node.schedule.lock();
        (schedule.total_backlog(), schedule.uncounted_slots(placement.generation))
    };
    if uncounted > 0 || lacking_copies == 0 {
        let cause = node.schedule.lock().count_failure().map_or(String::new(), |why| format!("; {why}"));
        return Some(format!(
            "chunks are being counted for this disk: {uncounted} of 256 slots are left{cause}"
        ));
    }
    let cause = if node.peers.is_full(node.id) { "; this disk is full" } else { "" };
    Some(format!(
        "chunks are being copied: {lacking_copies} lack copies, and {single_copies} of them have only one{cause}"
    ))
}
