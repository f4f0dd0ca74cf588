//! The layer between openraft and a group's state machine: batches and applies commands, confirms reads, compacts the log
//! and drives timers.

pub(crate) mod commands;
pub(crate) mod compaction;
pub(crate) mod leadership_query;
pub(crate) mod proposer;
pub(crate) mod quiescence;
pub(crate) mod read_index;
pub(crate) mod replay;
pub(crate) mod replicated_time;
pub(crate) mod role;
mod snapshot_rate_limit;
pub(crate) mod staleness;
pub(crate) mod state_machine;
pub(crate) mod step_down;
pub(crate) mod ticker;

use openraft::async_runtime::WatchReceiver;
use state_machine::adapter::Raft;

/// Resolves once a replica has stopped, with the reason if it stopped by itself.
pub(crate) async fn wait_for_stop_reason(raft: &Raft) -> Option<String> {
    // The channel closes with the core, after the reason is recorded.
    let mut role = role::watch_role(raft);
    while role.changed().await.is_ok() {}
    match &raft.metrics().borrow_watched().running_state {
        Err(openraft::errors::Fatal::Stopped) => None,
        Err(fatal) => Some(fatal.to_string()),
        // The core records how it ended, unless it panicked.
        Ok(()) => Some("the task of its core was lost".to_owned()),
    }
}
