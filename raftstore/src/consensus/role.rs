//! Watches a replica's role, vote and membership.
//!
//! openraft's server metrics also change with each message from the leader. One task per replica filters those changes out,
//! so that an append does not wake every task that waits for another role.

use super::state_machine::adapter::Raft;
use crate::types::{ServerMetricsReceiver, TypeConfig};
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::TypeConfigExt;
use std::sync::{Arc, OnceLock};

/// Kept among the extensions of a replica's [`Raft`].
#[derive(Clone, Default)]
struct RoleChannel(Arc<OnceLock<ServerMetricsReceiver>>);

/// The server metrics without the time of the last contact. They follow openraft's after one task switch, and close with them.
pub(crate) fn watch_role(raft: &Raft) -> ServerMetricsReceiver {
    raft.extension::<RoleChannel>().0.get_or_init(|| spawn_filter(raft.server_metrics())).clone()
}

fn spawn_filter(mut metrics: ServerMetricsReceiver) -> ServerMetricsReceiver {
    let (sender, receiver) = TypeConfig::watch_channel(read_role(&mut metrics));
    common::task::spawn(async move {
        while metrics.changed().await.is_ok() {
            sender.send_if_different(read_role(&mut metrics));
        }
    });
    receiver
}

fn read_role(metrics: &mut ServerMetricsReceiver) -> RaftServerMetrics<TypeConfig> {
    let mut role = metrics.borrow_and_update().clone();
    role.last_leader_contact = None;
    role
}
