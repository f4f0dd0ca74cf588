//! Writes a backup from the data directories of stopped nodes, and changes none of them.

use crate::automation::schedules::WaitingBackupSchedules;
use crate::backup::cluster_copy::{BackupClusterMetadata, ClusterSnapshot};
use crate::backup::files::ChunkSource;
use crate::backup::group::PartialGroupSnapshot;
use crate::backup::pacing::BackupPacer;
use crate::backup::snapshot::write_snapshot;
use crate::error::{Error, Result};
use crate::format::draft::PartialBackupGuard;
use crate::format::manifest::BackupManifest;
use crate::kinds::find_space_id;
use crate::observer::{Observer, Question};
use crate::offline::check_outside;
use crate::report::BackupReport;
use crate::store::path::BackupPath;
use common::path::parent_folder;
use common::units::to_millis;
use futures_util::future::LocalBoxFuture;
use kvserver::RecoveryKey;
use kvserver::offline::{RecoveredGroup, StoppedCluster};
use proto::SpaceId;
use raftstore::CHUNKS_FOLDER;
use service_host::{CLOCK_KEY, CLOCK_SPACE, RESTORE_SPACE, unix_time_of_stopped_clock_ms};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// How much of a group is spooled between two checks for signals.
const PIECE_BYTES: usize = 1 << 20;

/// A backup that is to be written from data directories. Dropping it removes what was written.
pub struct Recovery {
    draft: PartialBackupGuard,
    directories: Vec<PathBuf>,
}

impl Recovery {
    /// Claims `folder`, so that a wrong one is refused before the `directories` are read. A missing `key_file` will be created,
    /// so it must be outside them too.
    pub fn begin(folder: &BackupPath, key_file: Option<&Path>, directories: &[PathBuf]) -> Result<Self> {
        check_outside(&folder.parent().scratch_folder(), directories)?;
        if let Some(file) = key_file.filter(|file| !file.exists()) {
            check_outside(parent_folder(file), directories)?;
        }
        if !folder.is_remote() {
            check_outside(parent_folder(&folder.address), directories)?;
        }
        Ok(Self { draft: PartialBackupGuard::new(folder)?, directories: directories.to_vec() })
    }

    /// Where temporary plaintext may go: beside the backup, unless that is remote or encrypted.
    pub fn scratch_folder(&self) -> PathBuf {
        self.draft.final_path().parent().scratch_folder()
    }

    /// Writes the backup of `cluster`, which the directories hold. `load_key` yields the key under which to seal the signing key,
    /// if any. It may create one, so it runs only after the last question.
    pub fn write_backup<'a>(
        self,
        cluster: &'a mut StoppedCluster,
        load_key: &'a dyn Fn() -> Result<Option<RecoveryKey>>,
        observer: &'a dyn Observer,
    ) -> LocalBoxFuture<'a, Result<BackupReport>> {
        Box::pin(write_backup(self, cluster, load_key, observer))
    }
}

async fn write_backup(
    Recovery { draft, directories }: Recovery,
    cluster: &mut StoppedCluster,
    load_key: &dyn Fn() -> Result<Option<RecoveryKey>>,
    observer: &dyn Observer,
) -> Result<BackupReport> {
    if cluster.shards.iter().all(Option::is_none) {
        return Err(Error::NoWholeShard);
    }
    if cluster.has_diverged() {
        observer.confirm(Question::DropHistory(cluster)).await?;
    }
    let (recovery_key, folder) = (load_key()?, draft.final_path().address.clone());
    if let Some(key) = &recovery_key
        && !cluster.seal_signing_key(key)
    {
        observer.warn("the directories yield no signing key: leave out --recovery-key when you restore");
    }
    if let Some(space) = find_space_id(&cluster.spaces(), RESTORE_SPACE) {
        cluster.known_spaces.live.remove(&SpaceId(space));
        cluster.problems.push(
            "a restore was under way: its data is partial; check the limits and rules of its spaces".into(),
        );
    }
    let snapshot = take_snapshot(cluster, draft.temporary_folder()).await?;
    // Chunks name and verify themselves, so even a directory without a readable log contributes.
    let folders = Vec::from_iter(directories.iter().map(|directory| directory.join(CHUNKS_FOLDER)));
    let (name, shards) = (cluster.nodes[0].disk.identity.cluster.clone(), cluster.shards.len() as u32);
    let rate_limits = cluster.map.as_ref().map(|map| (&map.attributes).into()).unwrap_or_default();
    let schedules = cluster
        .map
        .as_ref()
        .and_then(|map| WaitingBackupSchedules::from_attributes(&map.attributes).into_nonempty());
    let cluster_id = cluster.nodes.iter().find_map(|node| node.cluster_id).map(|id| id.to_string());
    let lost_values = NonZeroU64::new(cluster.lost_value_count());
    let known = BackupManifest {
        cluster_id,
        rate_limits,
        schedules,
        cluster: name,
        shards,
        lost_values,
        ..BackupManifest::default()
    };
    let manifest = write_snapshot(
        (snapshot, ChunkSource::Folders(&folders)),
        known,
        draft,
        None,
        BackupPacer::unlimited(),
        observer,
    )
    .await?;
    Ok(BackupReport { folder, manifest })
}

/// Spools the groups to `folder`, one at a time. The snapshot is dated when the cluster stopped, so that the time since ages nothing.
async fn take_snapshot(cluster: &StoppedCluster, folder: &Path) -> Result<ClusterSnapshot> {
    let (listed, ids) = (cluster.spaces(), Vec::from_iter(cluster.groups.keys().copied()));
    let clock_space = find_space_id(&listed, CLOCK_SPACE).map(SpaceId);
    let (mut groups, mut clock, mut leases) = (Vec::new(), None, BTreeMap::new());
    for id in &ids {
        let group = cluster.load_group(*id).await?;
        let stored = clock_space.and_then(|space| group.get(space, CLOCK_KEY.as_bytes()));
        clock = clock.or(stored.map(|key| key.value()).transpose()?);
        leases.extend(group.lease_times_left());
        groups.push(spool_group(&group, folder).await?);
    }
    let taken_ms = clock
        .and_then(|clock| unix_time_of_stopped_clock_ms(&clock, &leases))
        .or_else(|| last_write_ms(cluster));
    let taken_ms = taken_ms.or(groups.iter().map(|group| group.time_ms).max()).unwrap_or(0);
    let owners =
        cluster.shards.iter().map(|source| ids.binary_search(&source.as_ref()?.group).ok()).collect();
    Ok(ClusterSnapshot {
        groups,
        moment: BackupClusterMetadata { owners, taken_ms, listed, spaces: cluster.known_spaces.clone() },
    })
}

async fn spool_group(group: &RecoveredGroup, folder: &Path) -> Result<PartialGroupSnapshot> {
    let mut snapshot = PartialGroupSnapshot::new(folder)?;
    loop {
        let piece = group.next_backup_chunk(PIECE_BYTES)?;
        snapshot.apply_chunk(&piece.bytes)?;
        if piece.remaining == 0 {
            return Ok(snapshot);
        }
        tokio::task::yield_now().await;
    }
}

/// When the last log record was written, if copying has kept the files' times.
fn last_write_ms(cluster: &StoppedCluster) -> Option<u64> {
    let times =
        cluster.nodes.iter().filter_map(|node| node.directory.join("mark").metadata().ok()?.modified().ok());
    times.max()?.duration_since(UNIX_EPOCH).ok().map(to_millis)
}
