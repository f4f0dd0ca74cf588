//! `flotilla backup`: a consistent point-in-time copy of a running cluster.

#[path = "../../backup/src/backup/assembly.rs"]
mod assembly;
#[path = "../../backup/src/retention/base.rs"]
mod base;
#[path = "../../backup/src/backup/catch_up.rs"]
mod catch_up;
#[path = "../../backup/src/retention/chain_verifier.rs"]
mod chain_verifier;
#[path = "../../backup/src/check.rs"]
mod check;
#[path = "../../backup/src/cluster/chunk_client.rs"]
mod chunk_client;
#[path = "../../backup/src/backup/clock.rs"]
mod clock;
#[path = "../../backup/src/backup/cluster_copy.rs"]
mod cluster_copy;
#[path = "../../backup/src/backup/collection_hold.rs"]
mod collection_hold;
#[path = "../../backup/src/format/damage.rs"]
mod damage;
#[path = "../../backup/src/format/draft.rs"]
mod draft;
#[path = "../../backup/src/store/encryption.rs"]
mod encryption;
#[path = "../../backup/src/error.rs"]
mod error;
#[path = "../../backup/src/backup/files.rs"]
mod files;
#[path = "../../backup/src/backup/group.rs"]
mod group;
#[path = "../../backup/src/format/gzip.rs"]
mod gzip;
#[path = "../../backup/src/format/inventory.rs"]
mod inventory;
#[path = "../../backup/src/kinds.rs"]
mod kinds;
#[path = "../../backup/src/backup/last_write.rs"]
mod last_write;
mod listing;
#[path = "../../backup/src/backup/lost_groups.rs"]
mod lost_groups;
#[path = "../../backup/src/format/manifest.rs"]
mod manifest;
#[path = "../../backup/src/format/merge.rs"]
mod merge;
#[path = "../../backup/src/backup/node_disk.rs"]
mod node_disk;
#[path = "../../backup/src/retention/order.rs"]
mod order;
#[path = "../../backup/src/backup/pacing.rs"]
mod pacing;
#[path = "../../backup/src/format/packs.rs"]
mod packs;
#[path = "../../backup/src/format/parts.rs"]
mod parts;
#[path = "../../backup/src/store/path.rs"]
mod path;
#[path = "../../backup/src/recovery.rs"]
pub(crate) mod recovery;
#[path = "../../backup/src/retention/removal.rs"]
mod removal;
#[path = "../../backup/src/retention.rs"]
mod retention;
#[path = "../../backup/src/retention/rollback.rs"]
mod rollback;
#[path = "../../backup/src/store/s3.rs"]
mod s3;
mod schedule;
#[path = "../../backup/src/cluster/space_list.rs"]
mod space_list;
#[path = "../../backup/src/backup/spool.rs"]
mod spool;
#[path = "../../backup/src/store/address.rs"]
mod storage;
#[path = "../../backup/src/format/stored_files.rs"]
mod stored_files;
#[path = "../../backup/src/store/stream.rs"]
mod stream;
#[cfg(test)]
#[path = "../../backup/src/backup/tests.rs"]
mod tests;

use crate::commands::automation::may_prune_backups;
use crate::commands::kv::progress::progress_bar;
use assembly::ClusterDataTotals;
use base::BaseBackup;
use check::check_backup;
pub(crate) use check::verify_backups;
pub(crate) use chunk_client::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX, ChunkClient};
use clap::{Args, Subcommand};
use client::{Client, ClusterTopology};
use cluster_copy::{BackupClusterMetadata, ClusterCopier, ClusterSnapshot};
use collection_hold::CollectionHold;
use damage::BackupDamage;
pub(crate) use damage::EXIT_CODE as DAMAGED_EXIT_CODE;
use draft::PartialBackupGuard;
use error::PruneError;
use files::ChunkSource;
use futures_util::FutureExt;
pub(crate) use group::random_u64;
pub(crate) use inventory::BackupInventory;
pub(crate) use key_files::backup_entry::{
    BackupEntryOrTombstone, BackupKeyExpiry, EntrySortKey, KeyOrSequenceValue,
};
pub(crate) use kinds::{
    blob_owners, check_features, find_space_id, is_bulk_space, names_blobs, new_restore_plans,
    spaces_naming_blobs,
};
use kvserver::RecoveryKey;
use kvserver::service::SpaceJson;
pub(crate) use last_write::{fetch_last_write_ms, format_write_time};
pub(crate) use manifest::StoredBackup;
use manifest::{BackupFileContents, BackupManifest};
use merge::EntryMerger;
pub(crate) use merge::SortedEntrySource;
use node_disk::NodeDiskArgs;
pub(crate) use node_disk::node_free_bytes_min;
use order::SortedBackupList;
use pacing::BackupPacer;
use parts::{BackupPartReader, PartChecksum};
pub(crate) use path::BackupPath;
use raftstore::{SystemClock, WallClockSource};
use retention::DatedBackupsFolder;
use rustix::process::{getpriority_process, setpriority_process};
use serde_json::{Value, json};
use service_cli::arguments::{parse_bytes, parse_timeout, parse_wait};
use service_cli::output::OutputFormat;
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::format_bytes;
use service_cli::{Failure, NodesFlag};
use shardctrler::BackupRecord;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
pub(crate) use storage::StorageArgs;
pub(crate) use stored_files::StoredFiles;

/// Default timeout of one request to a replica. Other replicas drop their copies after a minute without requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The command's `nice` value. Not higher, because writes wait while it copies the last changes.
const NICENESS: i32 = 10;

const NOTHING_WRITTEN: &str = ", nothing was written";

const HELP: &str = "The folder is a snapshot of the cluster at one instant: it has each transaction whole or not at all, and for any write
that it has, all earlier ones. It holds all spaces with their limits, all keys with their values and versions,
the keys' TTLs and leases, and the last numbers of sequences; also files, topics, logs, metrics, the services' keys, and tokens as the
cluster keeps them. `flotilla restore` loads all of it into any cluster.

Writes continue, except for a few milliseconds at the end. The folder appears only when it is complete.

With --dated and --keep 7 the latest seven intact ones are kept, the latest complete one, and those they build on.
An incremental backup first verifies those that it builds on. With --since last each builds on the one before it,
and a full backup is taken when the chain reaches the --keep count, or thirty without --keep. Dated backups
are numbered, so a wrong clock does not change which are the latest; `flotilla backup list` shows the order.

An s3:// address needs AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT_URL or AWS_REGION; AWS_SESSION_TOKEN and
AWS_CA_BUNDLE are optional. With such an address or a passphrase, TMPDIR needs room for a copy of all keys.

S3 keys work after a restore into a new cluster only if `flotilla token recovery-key` was run before the backup.

If the cluster requires tokens, the command needs one with the role backup or admin.

Exit codes:
  0  done
  1  failed, or `check` has found that the backup does not restore
  2  the command line is wrong
  3  the backup restores, but lacks the shards, the trees, or chunks of the items, that are named
  129, 130, 143  SIGHUP, Ctrl-C or SIGTERM ended it";

/// Back up a running cluster; `flotilla backup FOLDER` is short for `flotilla backup create FOLDER`.
#[derive(Debug, Args)]
#[command(after_help = HELP, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
// `check`, `list`, `show` and `delete` use no cluster.
#[command(mut_arg("nodes", |nodes| nodes.global(false)))]
pub(crate) struct BackupCommandArgs {
    #[command(flatten)]
    create: BackupArgs,
    #[command(subcommand)]
    command: Option<BackupCommand>,
}

#[derive(Debug, Args)]
struct BackupArgs {
    /// The folder to create, or s3://BUCKET/PATH
    #[arg(required = true)]
    folder: Option<PathBuf>,
    /// Copy only the changes since this backup; with --dated, `last` means the folder's latest
    #[arg(long, value_name = "FOLDER")]
    since: Option<PathBuf>,
    /// Create a subfolder named after the nodes' time, such as 2026-12-21T03-00-00Z
    #[arg(long)]
    dated: bool,
    /// Keep only this many dated backups, once the new one is complete
    #[arg(long, value_name = "COUNT", requires = "dated", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Limit in bytes per second for copying from the nodes and for writing the folder [default: none on an idle cluster;
    /// on a busy one the command gives way to clients]
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Leave out buckets, files, topics, logs and metrics
    #[arg(long)]
    without_files: bool,
    /// Go on without the groups that have no quorum and the chunks whose nodes are down, and name what is missing
    #[arg(long)]
    allow_partial: bool,
    /// How long to wait for a tree that is being imported or deleted
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_wait)]
    tree_timeout: Duration,
    /// Run as the child of a node, which records the backup, and cancels it by closing standard input
    #[arg(long, hide = true)]
    scheduled: bool,
    #[command(flatten)]
    node_disk: NodeDiskArgs,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    nodes: NodesFlag,
    /// Timeout for connecting and for one request for keys; at most 1m [default: 30s and 10s]
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    output: OutputFormat,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Back up a running cluster
    #[command(after_help = HELP)]
    #[command(after_long_help = "Examples:
  flotilla backup create backups/monday
  flotilla backup create s3://backups/flotilla --dated --since last --keep 7")]
    Create(BackupArgs),
    /// Show a backup's time, size and base, without verifying it
    #[command(after_help = listing::EXIT_CODES)]
    #[command(after_long_help = "Example:\n  flotilla backup show backups/monday")]
    Show {
        /// The backup's folder, or s3://BUCKET/PATH
        folder: PathBuf,
    },
    /// Verify a backup and those it builds on, and list damaged or missing files
    #[command(after_long_help = "Example:\n  flotilla backup check backups/monday")]
    Check {
        /// The backup's folder, or s3://BUCKET/PATH
        folder: PathBuf,
        #[command(flatten)]
        storage: StorageArgs,
    },
    /// List a folder's dated backups in the order taken, newest last
    #[command(after_help = listing::EXIT_CODES)]
    #[command(after_long_help = "Example:\n  flotilla backup list s3://backups/flotilla")]
    List {
        /// The folder that was given with --dated, or a schedule's destination
        folder: PathBuf,
    },
    /// Delete a backup, unless another one in the same folder builds on it
    #[command(after_help = removal::HELP)]
    #[command(after_long_help = "Example:\n  flotilla backup delete backups/monday")]
    Delete {
        /// The backup's folder, or s3://BUCKET/PATH
        folder: PathBuf,
    },
    /// Show the last good backup, and set the schedule by which the nodes take backups
    Schedule(schedule::BackupScheduleArgs),
}

fn parse_rate(text: &str) -> Result<u64, String> {
    parse_bytes(text).and_then(|rate| if rate > 0 { Ok(rate) } else { Err("must be above 0".to_owned()) })
}

/// Lowers the CPU priority in favour of local nodes. Threads inherit it, so call this before starting the runtime.
pub(crate) fn lower_priority() {
    let lowered = getpriority_process(None).and_then(|niceness| match niceness < NICENESS {
        true => setpriority_process(None, NICENESS),
        false => Ok(()),
    });
    if let Err(error) = lowered {
        tracing::debug!(%error, "cannot lower the command's priority");
    }
}

/// Runs the command.
pub(crate) async fn run(args: BackupCommandArgs) -> Result<(), Failure> {
    let output = args.create.output;
    match args.command.unwrap_or(BackupCommand::Create(args.create)) {
        BackupCommand::Create(args) => {
            run_backup_command(&args, args.folder.as_deref().expect("clap demands a folder")).await
        }
        BackupCommand::Show { folder } => listing::print_backup(&storage::resolve_address(&folder)?, output),
        BackupCommand::Check { folder, storage } => {
            let (mut signals, folder) =
                (ShutdownSignalReceiver::install_handlers()?, storage.resolve(&folder)?.interruptible()?);
            run_until_signal(&mut signals, check_backup(&folder, output), NOTHING_WRITTEN).await
        }
        BackupCommand::List { folder } => listing::print_backups(&storage::resolve_address(&folder)?, output),
        BackupCommand::Delete { folder } => {
            removal::delete_backup(&storage::resolve_address(&folder)?)?;
            let json = json!({"status": "deleted", "folder": folder.to_string_lossy()});
            Ok(output.write_text_or_json(format!("deleted {}", folder.display()), json)?)
        }
        BackupCommand::Schedule(args) => schedule::run_schedule_command(&args).await,
    }
}

/// Runs `work` unless a signal ends it; `consequence` continues the error's message.
pub(crate) async fn run_until_signal<T>(
    signals: &mut ShutdownSignalReceiver,
    work: impl Future<Output = Result<T, Failure>>,
    consequence: &str,
) -> Result<T, Failure> {
    let interrupted = |signal| Failure::Interrupted(signal, format!("ended by {signal}{consequence}"));
    tokio::select! {
        // A signal during a request to a bucket makes the work itself fail.
        done = work => done.map_err(|failure| signals.recv().now_or_never().map_or(failure, interrupted)),
        signal = signals.recv() => Err(interrupted(signal)),
    }
}

/// The cluster that a backup copies.
struct SourceCluster {
    client: Client,
    cluster: ClusterTopology,
    cluster_id: Option<String>,
    rate_limits: kvserver::service::RateLimitsJson,
    /// What to add to this machine's clock to get the nodes' time of day.
    clock_offset_ms: i64,
}

impl SourceCluster {
    async fn connect_to_source(nodes: &NodesFlag, timeout: Option<Duration>) -> Result<Self, Failure> {
        let client =
            nodes.connect_with_timeout(timeout.unwrap_or(service_cli::nodes::REQUEST_TIMEOUT)).await?;
        let cluster = client.cluster().await?;
        let clock_offset_ms = clock::cluster_clock_offset_ms(&client, &cluster.nodes).await?;
        let cluster_id = crate::commands::cluster_identity::fetch_cluster_id(nodes).await?;
        let rate_limits = crate::commands::rate_limit::fetch_limits(nodes).await?;
        Ok(Self { client, cluster, cluster_id, rate_limits, clock_offset_ms })
    }
}

async fn run_backup_command(args: &BackupArgs, folder: &Path) -> Result<(), Failure> {
    if args.scheduled {
        schedule::terminate_with_parent()?;
    }
    // Before signals are caught: the passphrase may come from a pipe or a terminal.
    let folder = args.storage.resolve(folder)?;
    args.node_disk.check_destination(&folder)?;
    let (mut signals, folder) = (ShutdownSignalReceiver::install_handlers()?, folder.interruptible()?);
    let shelf = DatedBackupsFolder::new(&folder, args.keep);
    let (place, manifest) =
        run_until_signal(&mut signals, Box::pin(take_backup(args, &folder, &shelf)), NOTHING_WRITTEN).await?;
    let pruning = Box::pin(async {
        if args.keep.is_some() && !may_prune_backups(&args.nodes).await? {
            return Ok(Ok(()));
        }
        Ok::<_, Failure>(shelf.prune_old_backups(&place).await)
    });
    // The new backup is reported even if the old ones cannot be removed.
    let pruned = match run_until_signal(&mut signals, pruning, ", old backups stay").await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(PruneError::Removal(failure))) | Err(failure) => Err(failure),
        Ok(Err(PruneError::NewBackupDamaged)) => {
            return Err(Failure::Failed(format!(
                "no old backup was removed, because the new one cannot be read back: run `flotilla backup check {}`",
                place.display()
            )));
        }
    };
    if !args.scheduled && manifest.damage.is_none() && manifest.describe_missing_keys().is_none() {
        let record = BackupRecord::new(manifest.taken_ms, &place.absolute_address());
        schedule::record_good_backup(&args.nodes, record, args.without_files).await;
    }
    let (text, made) = summarize_backup(&manifest, &place.address);
    match (print_summary(args.output, text, made, &manifest, manifest.damage.clone()), pruned) {
        (Err(Failure::Exit(code, damage)), Err(why)) => Err(Failure::Exit(code, format!("{damage}\n{why}"))),
        (printed, pruned) => pruned.and(printed),
    }
}

/// Writes a backup at `folder`, or below it with `--dated`. Returns its path and its manifest.
async fn take_backup(
    args: &BackupArgs,
    folder: &BackupPath,
    shelf: &DatedBackupsFolder,
) -> Result<(BackupPath, BackupManifest), Failure> {
    let is_since_last = args.since.as_ref().is_some_and(|since| since.as_os_str() == "last");
    if is_since_last && !args.dated {
        return Err(Failure::Usage("--since last is for --dated; ./last is a folder of that name".into()));
    }
    let parent = if args.dated { folder.clone() } else { folder.parent() };
    let open_base = |since| BaseBackup::open_user_specified(&base::locate_base(since, &parent)?);
    let named = args.since.as_deref().filter(|_| !is_since_last).map(open_base).transpose()?;
    // Before contacting the cluster, so that an existing folder is reported at once.
    let undated = (!args.dated).then(|| PartialBackupGuard::new(folder)).transpose()?;
    let source = SourceCluster::connect_to_source(&args.nodes, args.timeout).await?;
    let (draft, timeline, base) = match undated {
        Some(draft) => (draft, None, named),
        None => {
            let now_ms = SystemClock.now_ms().saturating_add_signed(source.clock_offset_ms);
            let place = shelf.new_backup_path(now_ms)?;
            shelf.remove_abandoned_uploads()?;
            let timeline = shelf.list_in_order(now_ms)?;
            retention::check_same_passphrase(&timeline)?;
            let base = if is_since_last {
                shelf.choose_base(&timeline, source.cluster_id.as_deref())
            } else {
                named
            };
            (PartialBackupGuard::new(place)?, Some(timeline), base)
        }
    };
    let place = draft.final_path().clone();
    let (client, chunks) = (source.client.clone(), ChunkClient::new(&source.client, &args.nodes).await?);
    let chunks = Arc::new(chunks.skipping_unavailable(args.allow_partial));
    let node_data = args.node_disk.data_on_disk_of(&draft);
    let writing = Box::pin(write_backup_contents(args, (source, chunks.as_ref()), draft, timeline, base));
    let writing = args.node_disk.run_while_room(node_data, writing);
    let manifest = match args.without_files {
        true => writing.await?,
        false => CollectionHold::run_while_held(client, chunks.clone(), args.allow_partial, writing).await?,
    };
    Ok((place, manifest))
}

/// The result of a command that has written a backup, as text and as JSON.
fn summarize_backup(manifest: &BackupManifest, place: &Path) -> (String, Value) {
    let BackupManifest { keys, bytes, .. } = *manifest;
    let (files, key) = (describe_files(manifest), describe_recovery_key(manifest));
    let text = format!("{keys} keys, {}{files}{key}: {}", format_bytes(bytes), place.display());
    (text, json!({"folder": place.to_string_lossy(), "keys": keys, "bytes": bytes}))
}

/// Prints the result of a command, and fails with an exit code of its own if there is `damage` or the backup is partial.
fn print_summary(
    output: OutputFormat,
    text: String,
    json: Value,
    manifest: &BackupManifest,
    damage: Option<BackupDamage>,
) -> Result<(), Failure> {
    let json = with_missing_keys(with_file_bytes(json, manifest), manifest);
    let printed = output.write_text_or_json(text, with_damage(json, damage.as_ref()));
    if let Some(missing) = manifest.describe_missing_keys() {
        let damaged = damage.map(|damage| format!("\n{damage}")).unwrap_or_default();
        return Err(Failure::Exit(damage::EXIT_CODE, missing + &damaged));
    }
    damage.map_or(Ok(printed), |damage| Err(damage.into_failure()))?.map_err(Failure::from)
}

/// The JSON object `summary`, with the `damage` if there is any.
fn with_damage(mut summary: Value, damage: Option<&BackupDamage>) -> Value {
    if let Some(damage) = damage {
        summary["damage"] = json!(damage);
    }
    summary
}

/// The JSON object `summary`, with the backup's missing shards, missing trees and lost values if it has any.
pub(crate) fn with_missing_keys(mut summary: Value, manifest: &BackupManifest) -> Value {
    if manifest.is_partial() {
        summary["missing_shards"] = json!(manifest.missing_shards);
    }
    if !manifest.missing_trees.is_empty() {
        summary["missing_trees"] = json!(manifest.missing_trees);
    }
    if let Some(count) = manifest.lost_values {
        summary["lost_values"] = json!(count);
    }
    summary
}

fn describe_recovery_key(manifest: &BackupManifest) -> String {
    manifest.recovery_key.as_ref().map(|id| format!(", for the recovery key {id}")).unwrap_or_default()
}

/// The words that a summary gains if the backup has files.
pub(crate) fn describe_files(manifest: &BackupManifest) -> String {
    manifest.file_bytes().map(|bytes| format!(" and {} of files", format_bytes(bytes))).unwrap_or_default()
}

/// The JSON object `summary`, with the size of the backup's files if it has any.
pub(crate) fn with_file_bytes(mut summary: Value, manifest: &BackupManifest) -> Value {
    if let Some(bytes) = manifest.file_bytes() {
        summary["file_bytes"] = bytes.into();
    }
    summary
}

/// Writes everything that `base` lacks to `draft`, and completes it. A dated backup continues a `timeline`.
async fn write_backup_contents(
    args: &BackupArgs,
    (source, chunk_client): (SourceCluster, &ChunkClient),
    draft: PartialBackupGuard,
    timeline: Option<SortedBackupList>,
    base: Option<BaseBackup>,
) -> Result<BackupManifest, Failure> {
    let SourceCluster { client, cluster, cluster_id, rate_limits, clock_offset_ms } = source;
    let base = match base {
        Some(base) => base.into_usable_base(cluster.shards, !args.without_files).await?,
        None => None,
    };
    let folder = draft.temporary_folder();
    let progress = progress_bar(Some(0), "bytes");
    let copying = ClusterCopier {
        client: &client.with_deadline(args.timeout.unwrap_or(REQUEST_TIMEOUT))?,
        spaces: space_list::SpaceListFetcher::new(&args.nodes),
        shards: cluster.shards,
        folder,
        allows_partial: args.allow_partial,
        tree_timeout: args.tree_timeout,
        progress: &progress,
    };
    let mut pace = BackupPacer::new(&client, args.rate);
    let mut copied = copying.take_cluster_snapshot(&mut pace).await?;
    copied.moment.taken_ms = copied.moment.taken_ms.saturating_add_signed(clock_offset_ms);
    if args.without_files {
        files::omit_files(&mut copied.moment);
    }
    progress.finish_and_clear();
    let known = BackupManifest {
        cluster: cluster.name,
        rate_limits,
        cluster_id,
        shards: cluster.shards,
        highest_revision: copied.highest_revision(),
        shard_revisions: copied.shard_revisions(),
        position: timeline.as_ref().map(SortedBackupList::next_backup_position),
        ..BackupManifest::default()
    };
    if let Some(timeline) = &timeline {
        rollback::check_not_rolled_back(&known, timeline.newest_first().map(|ranked| &ranked.backup))?;
    }
    let manifest =
        write_snapshot((copied, ChunkSource::Cluster(chunk_client)), known, draft, base, pace).await?;
    let key_shard = proto::shard_of(kvserver::SEALED_SIGNING_KEY.as_bytes(), manifest.shards);
    if manifest.lacks_signing_key() && manifest.missing_shards.contains(&key_shard.0) {
        tracing::warn!(
            "S3 keys will not work in a new cluster that is restored from this backup: the signing key is in a missing shard"
        );
    } else if manifest.lacks_signing_key() {
        tracing::warn!(
            "S3 keys will not work in a new cluster that is restored from this backup: run `flotilla token recovery-key --to \
             FILE` once with an admin's token, and keep that file apart from the backups"
        );
    }
    Ok(manifest)
}

/// Turns a snapshot and its chunks into the backup `draft`. `known` has the fields that do not follow from these.
async fn write_snapshot(
    (mut copied, chunks): (ClusterSnapshot, ChunkSource<'_>),
    known: BackupManifest,
    draft: PartialBackupGuard,
    base: Option<BaseBackup>,
    mut pace: BackupPacer,
) -> Result<BackupManifest, Failure> {
    let (earlier, folder) = (base.as_ref().map_or(&[][..], BaseBackup::chain), draft.folder());
    let progress = progress_bar(None, "bytes").with_message("written");
    let step = async |written: u64| {
        progress.inc(written);
        pace.charge_and_wait(written).await;
    };
    let inventory = assembly::take_inventory(&mut copied).await?;
    let (ClusterDataTotals { keys, bytes }, parts) =
        assembly::write_entries_and_tombstones((&mut copied, &inventory), earlier, folder, step).await?;
    progress.finish_and_clear();
    let highest_revision = copied.highest_revision();
    let group_times_ms = Vec::from_iter(copied.groups.iter().map(|group| group.time_ms));
    let last_writes_ms = last_write::by_first_shard(&copied.moment.owners, &group_times_ms);
    // Frees the disk space of the groups' copies.
    drop(copied.groups);
    let missing_shards = copied.moment.missing_shards();
    let BackupClusterMetadata { taken_ms, listed: spaces, .. } = copied.moment;
    warn_of_unrecorded_blobs(&inventory);
    let recovery_key =
        inventory.sealed_signing_key.as_deref().and_then(RecoveryKey::id_for).map(str::to_owned);
    let (file_bytes, files) = (inventory.file_bytes(), StoredFiles::new(inventory.blobs, earlier));
    let (packs, lost) = files::copy_chunks(chunks, folder, &files, pace).await?;
    let written = BackupPartReader::new(parts.iter().map(|part| folder.join(&part.name)).collect());
    let runs = [written].into_iter().chain(earlier.iter().map(StoredBackup::read_entries));
    let damage = BackupDamage::find(&spaces, EntryMerger::new(runs.collect())?, &lost).await?;
    let names =
        |files: &[PartChecksum]| -> Vec<String> { files.iter().map(|file| file.name.clone()).collect() };
    let manifest = BackupManifest {
        format: match file_bytes {
            _ if !missing_shards.is_empty() => manifest::FORMAT_PARTIAL,
            Some(_) => manifest::FORMAT_WITH_FILES,
            None => manifest::FORMAT,
        },
        missing_shards,
        missing_trees: inventory.incomplete_trees,
        id: format!("{:016x}{:016x}", random_u64(), random_u64()),
        highest_revision,
        taken_ms,
        last_writes_ms,
        taken: retention::format_utc(taken_ms, "%Y-%m-%dT%H:%M:%SZ")?,
        since: base.as_ref().map(|base| base.reference_relative_to(draft.final_path())).transpose()?,
        keys,
        bytes,
        spaces,
        parts: names(&parts),
        files: file_bytes.map(|bytes| BackupFileContents { bytes, packs: names(&packs) }),
        damage,
        recovery_key,
        ..known
    };
    draft.commit_backup(&manifest, [parts, packs].concat())?;
    Ok(manifest)
}

fn warn_of_unrecorded_blobs(inventory: &BackupInventory) {
    let unrecorded = inventory.blobs.keys().filter(|blob| !inventory.recorded.contains_key(blob)).count();
    if unrecorded > 0 {
        tracing::warn!(
            "{unrecorded} blobs in use have no record, so the cluster does not repair their chunks: a restore into a new \
             cluster records them again"
        );
    }
}

/// Merges a chain of backups, given latest first.
pub(crate) fn merge_chain(chain: &[StoredBackup]) -> Result<EntryMerger<BackupPartReader>, Failure> {
    EntryMerger::new(chain.iter().map(StoredBackup::read_entries).collect())
}

/// The current spaces. The nodes `named` on the command line are queried first.
///
/// # Errors
/// If no node has a confirmed list.
pub(crate) async fn fetch_spaces(client: &Client, named: &NodesFlag) -> Result<Vec<SpaceJson>, Failure> {
    Ok(space_list::fetch_latest_spaces(client, named).await?)
}
