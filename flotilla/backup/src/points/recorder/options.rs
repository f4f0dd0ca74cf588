//! What a recorder is told, and what it reports.

use crate::backup::node_disk::NodeDisk;
use crate::error::{Error, Result};
use crate::report::BackupReport;
use crate::store::path::BackupPath;
use shardctrler::BackupRetention;
use std::time::Duration;

/// Where and how often to record restore points.
#[derive(Debug)]
pub struct RecorderOptions {
    /// The folder of the points.
    pub folder: BackupPath,
    /// From the start of one point to the start of the next.
    pub interval: Duration,
    /// Which old points stay; `None` for the rule of the folder's latest point, or else the default.
    pub retention: Option<BackupRetention>,
    /// After how many points to stop; `None` for never.
    pub count: Option<u64>,
    /// Whether to leave out buckets, files, topics, logs and metrics.
    pub without_files: bool,
    /// The disk that the recorder must not fill.
    pub node_disk: NodeDisk,
}

impl RecorderOptions {
    /// Runs `work`, and drops it if the node's disk runs short and holds the points or their temporary files.
    pub(crate) async fn run_while_room<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let data = self
            .node_disk
            .data_beside(&[self.folder.scratch_folder().as_path(), self.folder.address.as_path()]);
        self.node_disk.run_while_room(data, work).await
    }
}

/// The outcome of one attempt.
#[derive(Debug)]
pub enum RecorderEvent {
    /// A point is durable.
    Recorded(Box<RecordedPoint>),
    /// The recorder will try again.
    Failed(Error),
}

/// A new restore point, and what it cost.
#[derive(Debug)]
pub struct RecordedPoint {
    /// The point itself.
    pub backup: BackupReport,
    /// Its entries and tombstones.
    pub changes: u64,
    /// The size of these and of its chunks, before compression.
    pub written_bytes: u64,
    /// How long the attempt took.
    pub duration: Duration,
    /// The longest pause of writes as the recorder saw it, which includes its round trips.
    pub pause: Duration,
    /// Whether it is full or was compared with its chain, so that its cost followed the cluster's size.
    pub is_resync: bool,
}

pub(crate) const NO_RECOVERY_KEY_WARNING: &str = "chosen passwords, certificates for visitors and S3 keys will not work in a new cluster that is \
    restored from these backups or points: run `flotilla token recovery-key --to FILE` once with an admin's token, and keep that file apart from them";
