//! Takes a consistent point-in-time copy of a running cluster.

pub(crate) mod assembly;
mod catch_up;
mod clock;
pub(crate) mod cluster_copy;
pub(crate) mod collection_hold;
pub(crate) mod files;
pub(crate) mod group;
pub(crate) mod last_write;
mod lost_groups;
pub(crate) mod node_disk;
pub(crate) mod pacing;
pub(crate) mod snapshot;
mod spool;
#[cfg(test)]
pub(crate) mod tests;

use crate::automation::pauses::may_prune_backups;
use crate::automation::schedules::WaitingBackupSchedules;
use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT, fetch_cluster_id, fetch_limits};
use crate::cluster::chunk_client::ChunkClient;
use crate::cluster::connector::{AdminCall, Context};
use crate::cluster::space_list::SpaceListFetcher;
use crate::error::Error;
use crate::format::draft::PartialBackupGuard;
use crate::format::manifest::{BackupManifest, StoredBackup};
use crate::observer::Stage;
use crate::report::BackupReport;
use crate::retention::base::{BaseBackup, locate_base};
use crate::retention::rollback::check_not_rolled_back;
use crate::retention::{DatedBackupsFolder, check_same_passphrase};
use crate::store::path::BackupPath;
use client::{Client, ClusterTopology};
use clock::cluster_clock_offset_ms;
use cluster_copy::ClusterCopier;
use collection_hold::{CollectionHold, CollectionHoldPurpose};
use files::{ChunkSource, omit_files};
use futures_util::future::LocalBoxFuture;
use kvserver::service::BackupStatusJson;
use node_disk::NodeDisk;
use pacing::BackupPacer;
use raftstore::{SystemClock, WallClockSource};
use serde_json::json;
use shardctrler::{BackupRecord, BackupRetention, BackupScheduleKind};
use snapshot::write_snapshot;
use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Default timeout of one request to a replica. Other replicas drop their copies after a minute without requests.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a finished backup waits for the controller, which may have no quorum.
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);

/// What to back up, and where.
#[derive(Debug)]
pub struct BackupOptions {
    /// The folder to create, or that of the `dated` backups.
    pub folder: BackupPath,
    /// The base of an incremental backup.
    pub since: Option<BaseBackupChoice>,
    /// Whether to create a subfolder that is named after the nodes' time.
    pub dated: bool,
    /// Which dated backups [`prune_backups`] keeps. It also limits the length of a chain.
    pub keep: Option<BackupRetention>,
    /// Bytes per second, above 0; `None` gives way to clients.
    pub rate: Option<u64>,
    /// Whether to leave out buckets, files, topics, logs and metrics.
    pub without_files: bool,
    /// Whether to continue without the groups that have no quorum and the chunks whose nodes are down.
    pub allow_partial: bool,
    /// Whether a chunk whose nodes are down fails the backup, for a caller that will try again. Otherwise the backup names its owner.
    pub needs_all_chunks: bool,
    /// How long to wait for trees that are being imported or deleted.
    pub tree_timeout: Duration,
    /// The timeout for connecting and for one request for keys; by default 30 s and 10 s.
    pub timeout: Option<Duration>,
    /// The disk that the backup must not fill.
    pub node_disk: NodeDisk,
}

/// The backup that an incremental one builds on.
#[derive(Debug, PartialEq, Eq)]
pub enum BaseBackupChoice {
    /// The latest dated one. If that is unusable, the backup is a full one.
    Latest,
    /// The one at this address. If that is unusable, the backup fails.
    Folder(PathBuf),
}

/// Writes a backup. It appears only when it is complete: dropping the future removes what was written.
pub fn take_backup<'a>(
    context: &'a Context,
    options: &'a BackupOptions,
) -> LocalBoxFuture<'a, Result<BackupReport, Error>> {
    Box::pin(write_backup(context, options))
}

/// Removes the dated backups that the `new` one displaces. Only [`Error::NewBackupDamaged`] concerns that one.
pub async fn prune_backups(
    context: &Context,
    options: &BackupOptions,
    new: &BackupReport,
) -> Result<(), Error> {
    if options.keep.is_none() || !may_prune_backups(context).await? {
        return Ok(());
    }
    let shelf = DatedBackupsFolder::new(&options.folder, options.keep.clone(), &*context.observer);
    shelf.prune_old_backups(&options.folder.with_address(&new.folder)).await
}

/// Verifies some of the dated backups before the `new` one, and returns the damage in those.
pub async fn scrub_backups(
    context: &Context,
    options: &BackupOptions,
    new: &BackupReport,
) -> Result<Vec<String>, Error> {
    let Some(number) = new.manifest.number() else { return Ok(Vec::new()) };
    DatedBackupsFolder::new(&options.folder, None, &*context.observer).scrub_older_backups(number).await
}

/// The record of the `new` backup, unless it lacks something.
pub fn good_backup_record(options: &BackupOptions, new: &BackupReport) -> Option<BackupRecord> {
    let location = options.folder.with_address(&new.folder).absolute_address();
    (new.manifest.is_complete() && !new.manifest.lacks_signing_key())
        .then(|| BackupRecord::new(new.manifest.taken_ms, &location))
}

/// Records the cluster's last good `backup`. One without files does not stand in for scheduled backups with files.
pub async fn record_good_backup(context: &Context, options: &BackupOptions, backup: &BackupRecord) {
    let admin = AdminClient::new(context, RECORD_TIMEOUT);
    let record = async {
        if options.without_files
            && admin.fetch_schedule(BackupScheduleKind::Backups).await?.is_some_and(|it| !it.without_files)
        {
            return Ok(false);
        }
        let body = json!({"taken_ms": backup.taken_ms, "location": backup.location});
        admin
            .send_if_supported(&AdminCall::post(BackupStatusJson::path(BackupScheduleKind::Backups), body))
            .await
    };
    if let Err(why) = record.await {
        context
            .observer
            .warn(&format!("the backup is complete, but `flotilla status` may not show it: {why}"));
    }
}

/// The cluster that a backup copies.
pub(crate) struct SourceCluster {
    pub(crate) client: Client,
    pub(crate) cluster: ClusterTopology,
    pub(crate) cluster_id: Option<String>,
    rate_limits: kvserver::service::RateLimitsJson,
    schedules: Option<WaitingBackupSchedules>,
    /// What to add to this machine's clock to get the nodes' time of day.
    pub(crate) clock_offset_ms: i64,
}

impl SourceCluster {
    /// The fields of a manifest that name the cluster and its settings.
    pub(crate) fn describe_cluster(&self) -> BackupManifest {
        BackupManifest {
            cluster: self.cluster.name.clone(),
            rate_limits: self.rate_limits.clone(),
            schedules: self.schedules.clone(),
            cluster_id: self.cluster_id.clone(),
            shards: self.cluster.shards,
            ..BackupManifest::default()
        }
    }

    pub(crate) async fn connect_to_source(
        context: &Context,
        timeout: Option<Duration>,
    ) -> Result<Self, Error> {
        let client = context.connector.connect(timeout.unwrap_or(DEFAULT_TIMEOUT)).await?;
        let cluster = client.cluster().await?;
        let clock_offset_ms = cluster_clock_offset_ms(&client, &cluster.nodes, &*context.observer).await?;
        let cluster_id = fetch_cluster_id(context).await?;
        let rate_limits = fetch_limits(context).await?;
        let schedules =
            WaitingBackupSchedules::fetch(&AdminClient::new(context, DEFAULT_TIMEOUT)).await?.into_nonempty();
        Ok(Self { client, cluster, cluster_id, rate_limits, schedules, clock_offset_ms })
    }
}

async fn write_backup(context: &Context, options: &BackupOptions) -> Result<BackupReport, Error> {
    let (folder, is_since_last) = (&options.folder, options.since == Some(BaseBackupChoice::Latest));
    if is_since_last && !options.dated {
        return Err(Error::Invalid("--since last is for --dated; ./last is a folder of that name".into()));
    }
    let parent = if options.dated { folder.clone() } else { folder.parent() };
    let named = match &options.since {
        Some(BaseBackupChoice::Folder(since)) => {
            Some(BaseBackup::open_user_specified(&locate_base(since, &parent)?)?)
        }
        Some(BaseBackupChoice::Latest) | None => None,
    };
    // Before contacting the cluster, so that an existing folder is reported at once.
    let undated = (!options.dated).then(|| PartialBackupGuard::new(folder)).transpose()?;
    let source = SourceCluster::connect_to_source(context, options.timeout).await?;
    let (draft, timeline, base) = match undated {
        Some(draft) => (draft, None, named),
        None => {
            let now_ms = SystemClock.now_ms().saturating_add_signed(source.clock_offset_ms);
            let shelf = DatedBackupsFolder::new(folder, options.keep.clone(), &*context.observer);
            let place = shelf.new_backup_path(now_ms)?;
            shelf.remove_abandoned_uploads()?;
            let timeline = shelf.list_in_order()?;
            check_same_passphrase(&timeline)?;
            let base = if is_since_last {
                shelf.choose_base(&timeline, source.cluster_id.as_deref(), now_ms)
            } else {
                named
            };
            (PartialBackupGuard::new(place)?, Some((shelf, timeline)), base)
        }
    };
    let place = draft.final_path().clone();
    let (client, chunks) = (source.client.clone(), ChunkClient::new(&source.client, context).await?);
    let chunks = Arc::new(chunks.skipping_unavailable(!options.needs_all_chunks));
    let node_data = options.node_disk.data_on_disk_of(&draft);
    let writing =
        Box::pin(write_backup_contents(context, options, (source, chunks.as_ref()), draft, timeline, base));
    let writing = options.node_disk.run_while_room(node_data, writing);
    let manifest = match options.without_files {
        true => writing.await?,
        false => {
            CollectionHold::run_while_held(
                client,
                chunks.clone(),
                CollectionHoldPurpose::Backup { allows_partial: options.allow_partial },
                context.observer.clone(),
                writing,
            )
            .await?
        }
    };
    Ok(BackupReport { folder: place.address, manifest })
}

/// Writes everything that `base` lacks to `draft`, and completes it. A dated backup continues a `timeline`.
async fn write_backup_contents(
    context: &Context,
    options: &BackupOptions,
    (source, chunk_client): (SourceCluster, &ChunkClient),
    draft: PartialBackupGuard,
    timeline: Option<(DatedBackupsFolder<'_>, Vec<StoredBackup>)>,
    base: Option<BaseBackup>,
) -> Result<BackupManifest, Error> {
    let known = source.describe_cluster();
    let SourceCluster { client, cluster, clock_offset_ms, .. } = source;
    let base = match base {
        Some(base) => {
            base.into_usable_base(cluster.shards, !options.without_files, &*context.observer).await?
        }
        None => None,
    };
    let folder = draft.temporary_folder();
    let progress = context.observer.begin_stage(Stage::CopyGroups);
    let copying = ClusterCopier {
        client: &client.with_deadline(options.timeout.unwrap_or(REQUEST_TIMEOUT))?,
        spaces: SpaceListFetcher::new(context),
        shards: cluster.shards,
        folder,
        allows_partial: options.allow_partial,
        tree_timeout: options.tree_timeout,
        is_continuous: false,
        longest_pause: Cell::default(),
        progress: &*progress,
        observer: &*context.observer,
    };
    let mut pace = BackupPacer::new(&client, options.rate);
    let mut copied = copying.take_cluster_snapshot(&mut pace).await?;
    copied.moment.taken_ms = copied.moment.taken_ms.saturating_add_signed(clock_offset_ms);
    if options.without_files {
        omit_files(&mut copied.moment);
    }
    drop(progress);
    let known = BackupManifest {
        highest_revision: copied.highest_revision(),
        shard_revisions: copied.shard_revisions(),
        without_files: Some(options.without_files),
        position: timeline
            .as_ref()
            .map(|(shelf, earlier)| shelf.next_position(earlier, copied.moment.taken_ms)),
        ..known
    };
    if let Some((_, earlier)) = &timeline {
        check_not_rolled_back(&known, earlier.iter().rev())?;
    }
    write_snapshot((copied, ChunkSource::Cluster(chunk_client)), known, draft, base, pace, &*context.observer)
        .await
}
