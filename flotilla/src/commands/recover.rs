//! `flotilla recover`: writes a backup from the data directories of stopped nodes.

use crate::commands::backup::storage::StorageArgs;
use crate::commands::backup::summary::{print_summary, summarize_backup};
use crate::commands::backup_error::{from_failure, into_failure};
use crate::commands::interruption::interruptible;
use crate::commands::observer::{OTHER_HISTORY_ADVICE, TerminalObserver};
use crate::commands::offline::{OfflineArgs, OfflineReport, data_directory_parser};
use crate::commands::token::read_or_create_recovery_key;
use crate::server::backup_runner::DAMAGED_EXIT_CODE;
use flotilla_backup::{BackupManifest, Recovery};
use kvserver::offline::{StaleReason, StoppedCluster, ValueVerificationMode};
use serde_json::json;
use service_cli::Failure;
use std::path::PathBuf;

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
    let folder = interruptible(args.storage.resolve(&args.to)?)?;
    let recovery =
        Recovery::begin(&folder, args.recovery_key.as_deref(), &args.directories).map_err(into_failure)?;
    let scratch = recovery.scratch_folder();
    let work = async |cluster| write_backup(&args, cluster, recovery).await;
    args.offline.with_cluster(&args.directories, &scratch, ValueVerificationMode::All, work).await
}

async fn write_backup(
    args: &RecoverArgs,
    mut cluster: StoppedCluster,
    recovery: Recovery,
) -> Result<(), Failure> {
    let load_key =
        || args.recovery_key.as_deref().map(read_or_create_recovery_key).transpose().map_err(from_failure);
    let written =
        recovery.write_backup(&mut cluster, &load_key, &TerminalObserver { is_confirmed: args.yes }).await;
    let backup = written.map_err(|error| match error {
        flotilla_backup::Error::NoWholeShard => {
            Failure::Failed(format!("{error} of {}", OfflineReport::new(&cluster)))
        }
        error => into_failure(error),
    })?;
    print_report(args, &cluster, &backup.manifest)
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
    print_summary(args.offline.output, text, json, manifest)?;
    if cluster.has_diverged() {
        let why = format!("the backup restores, but has only one of two histories: {OTHER_HISTORY_ADVICE}");
        return Err(Failure::Exit(DAMAGED_EXIT_CODE, why));
    }
    for (reason, cause) in [(StaleReason::Damage, "damage"), (StaleReason::RolledBack, "a rollback")] {
        let shards = cluster.shards_where(|source| source.is_some_and(|it| it.stale == Some(reason)));
        if !shards.is_empty() {
            let why =
                format!("the backup restores, but {cause} may have cost shards {shards} their later writes");
            return Err(Failure::Exit(DAMAGED_EXIT_CODE, why));
        }
    }
    match cluster.unnamed_spaces().count() {
        0 => Ok(()),
        count => Err(Failure::Exit(
            DAMAGED_EXIT_CODE,
            format!("{count} spaces are unnamed: tokens and services' data in them will not work"),
        )),
    }
}
