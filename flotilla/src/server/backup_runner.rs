//! Takes this node's turns at the cluster's schedules of backups and of restore points, and reads backups for the console.

mod child;
mod local_node;
mod process;
mod reader;
mod reader_process;
mod supervisor;

pub(crate) use child::RunnerMessage;
pub(crate) use process::{BackupLauncher, DAMAGED_EXIT_CODE};
pub(crate) use reader::ChildBackupReader;

use kvserver::NodeApi;
use local_node::LocalScheduleNode;
use proto::NodeId;
use shardctrler::BackupScheduleKind;
use std::convert::Infallible;
use supervisor::follow_schedule;

/// Dropping the future ends a backup in progress, and the recorder.
pub(crate) async fn follow_schedules(
    id: NodeId,
    node: &dyn NodeApi,
    launcher: &BackupLauncher,
) -> Infallible {
    let [backups, points] =
        BackupScheduleKind::ALL.map(|kind| LocalScheduleNode { id, kind, node, launcher });
    tokio::select! {
        never = follow_schedule(id, &backups) => never,
        never = follow_schedule(id, &points) => never,
    }
}
