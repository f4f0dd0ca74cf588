//! The runs of restores into a serving tree.

use super::*;
use crate::restore::{RESTORE_RUN_TTL_MS, RestoreStep, RestoredItem};

fn begin(run: u64, revision: u64) -> TreeCommand<'static> {
    TreeCommand::Restore { run, step: RestoreStep::Begin { pinned_revision: Some(revision) } }
}

/// Pinned history outlasts a compaction, for the run and for its successor, which fences it. An abandoned pin expires.
#[test]
fn a_run_pins_history() {
    let mut shard = MemoryShard::default();
    let [old, _] = [(); 2].map(|()| shard.put("a", 0).unwrap());
    assert_eq!(shard.run(begin(1, old + 2)), Err(TreeRefusal::FutureRevision));
    shard.run(begin(1, old)).unwrap();
    shard.run(TreeCommand::CompactAll).unwrap();
    shard.advance(4 * PURGE_DELAY_MS);
    shard.run(begin(2, old)).unwrap();
    let write =
        |run| TreeCommand::Restore { run, step: RestoreStep::Write(vec![RestoredItem::KeyDeletion(b"a")]) };
    assert_eq!(write(2).encode().unwrap()[1..], [1, 21, 2, 1, 1, 1, 1, b'a']);
    assert_eq!(shard.run(write(1)), Err(TreeRefusal::Superseded));
    assert_eq!(shard.run(write(2)).unwrap().amount, 1);
    shard.advance(RESTORE_RUN_TTL_MS);
    shard.advance(PURGE_DELAY_MS);
    assert!(shard.tree().purged > old);
    assert_eq!(shard.run(begin(3, old)), Err(TreeRefusal::Compacted));
    shard.assert_consistent();
}
