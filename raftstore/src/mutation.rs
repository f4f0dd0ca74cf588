//! Deliberate bugs, each of which removes one guarantee, to test that the simulator detects them.

use crate::disk::{DiskError, NumberKeyedTable};
use std::sync::Arc;

pub use raftstore_machine::mutation::{COMPILED, Mutation, is_on, turn_on};

/// Syncs a table of the log for the log writer, unless a mutation skips or defers the sync.
pub(crate) async fn sync_log_table(table: &Arc<dyn NumberKeyedTable>) -> Result<(), DiskError> {
    if is_on(Mutation::SkipSync) {
        return Ok(());
    }
    if is_on(Mutation::AcknowledgeBeforeSync) {
        let table = Arc::clone(table);
        common::task::spawn(async move { drop(table.sync().await) });
        return Ok(());
    }
    table.sync().await
}

/// Whether `node`, as leader, assumes that `peer` has acknowledged an entry. True for one peer only, so that a quorum
/// lacks exactly one vote.
#[cfg(any(debug_assertions, feature = "mutations"))]
pub(crate) fn assumes_ack_from(node: proto::NodeId, peer: proto::NodeId) -> bool {
    is_on(Mutation::CommitOneVoteTooFew) && peer.0 == if node.0 == 1 { 2 } else { 1 }
}
