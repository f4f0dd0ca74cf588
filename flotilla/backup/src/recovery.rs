//! `flotilla recover`: writes a backup from the data directories of stopped nodes.

use super::cluster_copy::{BackupClusterMetadata, ClusterSnapshot};
use super::damage::EXIT_CODE;
use super::draft::PartialBackupGuard;
use super::files::ChunkSource;
use super::group::PartialGroupSnapshot;
use super::kinds::find_space_id;
use super::manifest::BackupManifest;
use super::pacing::BackupPacer;
use super::storage::StorageArgs;
use super::{print_summary, summarize_backup, write_snapshot};
use crate::commands::kv::{ask_confirmation, require_terminal};
use crate::commands::offline::{
    OfflineArgs, OfflineReport, check_outside, data_directory_parser, to_failure,
};
use crate::commands::token::read_or_create_recovery_key;
use kvserver::offline::{RecoveredGroup, StaleReason, StoppedCluster, ValueVerificationMode};
use proto::SpaceId;
use raftstore::CHUNKS_FOLDER;
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::{parent_folder, to_millis};
use service_cli::output::write_stderr;
use service_host::{CLOCK_KEY, CLOCK_SPACE, RESTORE_SPACE, unix_time_of_stopped_clock_ms};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// How much of a group is spooled between two checks for signals.
const PIECE_BYTES: usize = 1 << 20;

const OTHER_HISTORY_ADVICE: &str =
    "to save the other history, run the command again with only its directories";

const HELP: &str = "Name every directory that is left, also damaged ones; the command changes none. Each shard comes from its most advanced
replica, and the report says whether it is complete, may be stale, or is missing. `flotilla restore` loads the backup into
a new cluster. If the directories have two histories, the command shows both and asks.

Exit codes:
  0  the backup has every shard and chunk, though shards may be stale
  1  failed
  2  the command line is wrong, or lacks --yes
  3  the backup restores, but lacks shards, values, chunks, the names of spaces, or damaged or rolled-back writes
  129, 130, 143  SIGHUP, Ctrl-C or SIGTERM ended it";

/// Turn the data directories of stopped nodes into a backup, without a quorum.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
#[command(after_long_help = "Example:\n  flotilla recover disks/n1 disks/n2 --to recovered")]
pub(crate) struct RecoverArgs {
    /// The data directories, or copies of them
    #[arg(required = true, value_name = "DIRECTORY", value_parser = data_directory_parser())]
    directories: Vec<PathBuf>,
    /// The folder to create, or s3://BUCKET/PATH
    #[arg(long, value_name = "FOLDER")]
    to: PathBuf,
    /// Include the signing key of S3 keys, encrypted under the recovery key in this file, which is created if it is missing
    #[arg(long, value_name = "FILE")]
    recovery_key: Option<PathBuf>,
    /// Do not ask before leaving out one of two histories
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    offline: OfflineArgs,
}

/// Runs the command.
pub(crate) async fn run(args: RecoverArgs) -> Result<(), Failure> {
    let place = args.storage.resolve(&args.to)?.interruptible()?;
    let scratch = place.parent().scratch_folder();
    check_outside(&scratch, &args.directories)?;
    for output in args
        .recovery_key
        .iter()
        .filter(|file| !file.exists())
        .chain(place.bucket.is_none().then_some(&args.to))
    {
        check_outside(parent_folder(output), &args.directories)?;
    }
    let draft = PartialBackupGuard::new(place)?;
    let work = async |cluster| Box::pin(write_backup(&args, cluster, draft)).await;
    args.offline.with_cluster(&args.directories, &scratch, ValueVerificationMode::All, work).await
}

async fn write_backup(
    args: &RecoverArgs,
    mut cluster: StoppedCluster,
    draft: PartialBackupGuard,
) -> Result<(), Failure> {
    if cluster.shards.iter().all(Option::is_none) {
        return Err(Failure::Failed(format!(
            "the directories hold no whole shard of {}",
            OfflineReport::new(&cluster)
        )));
    }
    if cluster.has_diverged() && !args.yes {
        confirm_history(&cluster).await?;
    }
    if let Some(file) = &args.recovery_key
        && !cluster.seal_signing_key(&read_or_create_recovery_key(file)?)
    {
        tracing::warn!("the directories yield no signing key: leave out --recovery-key when you restore");
    }
    if let Some(space) = find_space_id(&cluster.spaces(), RESTORE_SPACE) {
        cluster.known_spaces.live.remove(&SpaceId(space));
        cluster.problems.push(
            "a restore was under way: its data is partial; check the limits and rules of its spaces".into(),
        );
    }
    let snapshot = take_snapshot(&cluster, draft.temporary_folder()).await?;
    // Chunks name and verify themselves, so even a directory without a readable log contributes.
    let folders = Vec::from_iter(args.directories.iter().map(|directory| directory.join(CHUNKS_FOLDER)));
    let (name, shards) = (cluster.nodes[0].disk.identity.cluster.clone(), cluster.shards.len() as u32);
    let rate_limits = cluster.map.as_ref().map(|map| (&map.attributes).into()).unwrap_or_default();
    let cluster_id = cluster.nodes.iter().find_map(|node| node.cluster_id).map(|id| id.to_string());
    let lost_values = NonZeroU64::new(cluster.lost_value_count());
    let known = BackupManifest {
        cluster_id,
        rate_limits,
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
    )
    .await?;
    if manifest.lacks_signing_key() && args.recovery_key.is_none() {
        tracing::warn!(
            "S3 keys will not work after a restore of this backup: repeat the command with --recovery-key FILE"
        );
    }
    print_report(args, &cluster, &manifest)
}

/// Shows both histories, and asks whether to go on with the chosen one.
async fn confirm_history(cluster: &StoppedCluster) -> Result<(), Failure> {
    write_stderr(&format!("{}\n\n{OTHER_HISTORY_ADVICE}\n", OfflineReport::new(cluster)))
        .map_err(Failure::from_error)?;
    require_terminal("the writes of one history from the backup")?;
    let answer = ask_confirmation("Write the backup without the other history? [y/N] ".to_owned()).await;
    answer.map_err(|_| Failure::Failed("nothing was written".to_owned()))
}

/// Fails with an exit code of its own if anything is missing.
fn print_report(
    args: &RecoverArgs,
    cluster: &StoppedCluster,
    manifest: &BackupManifest,
) -> Result<(), Failure> {
    let (report, (text, mut json)) = (OfflineReport::new(cluster), summarize_backup(manifest, &args.to));
    (json["taken"], json["report"]) = (json!(manifest.taken), json!(report));
    let text = format!("{report}\n\nas of {}, {text}", manifest.taken);
    print_summary(args.offline.output, text, json, manifest, manifest.damage.clone())?;
    if cluster.has_diverged() {
        let why = format!("the backup restores, but has only one of two histories: {OTHER_HISTORY_ADVICE}");
        return Err(Failure::Exit(EXIT_CODE, why));
    }
    for (reason, cause) in [(StaleReason::Damage, "damage"), (StaleReason::RolledBack, "a rollback")] {
        let shards = cluster.shards_where(|source| source.is_some_and(|it| it.stale == Some(reason)));
        if !shards.is_empty() {
            let why =
                format!("the backup restores, but {cause} may have cost shards {shards} their later writes");
            return Err(Failure::Exit(EXIT_CODE, why));
        }
    }
    match cluster.unnamed_spaces().count() {
        0 => Ok(()),
        count => Err(Failure::Exit(
            EXIT_CODE,
            format!("{count} spaces are unnamed: tokens and services' data in them will not work"),
        )),
    }
}

/// Spools the groups to `folder`, one at a time. The snapshot is dated when the cluster stopped, so that the time since ages nothing.
async fn take_snapshot(cluster: &StoppedCluster, folder: &Path) -> Result<ClusterSnapshot, Failure> {
    let (listed, ids) = (cluster.spaces(), Vec::from_iter(cluster.groups.keys().copied()));
    let clock_space = find_space_id(&listed, CLOCK_SPACE).map(SpaceId);
    let (mut groups, mut clock, mut leases) = (Vec::new(), None, BTreeMap::new());
    for id in &ids {
        let group = cluster.load_group(*id).await.map_err(to_failure)?;
        let stored = clock_space.and_then(|space| group.get(space, CLOCK_KEY.as_bytes()));
        clock = clock.or(stored.map(|key| key.value()).transpose().map_err(to_failure)?);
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

async fn spool_group(group: &RecoveredGroup, folder: &Path) -> Result<PartialGroupSnapshot, Failure> {
    let mut snapshot = PartialGroupSnapshot::new(folder)?;
    loop {
        let piece = group.next_backup_chunk(PIECE_BYTES).map_err(to_failure)?;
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
