//! `flotilla backup`: a consistent point-in-time copy of a running cluster.

mod listing;
pub(super) mod parent;
pub(super) mod schedule;
pub(crate) mod storage;
pub(super) mod summary;

use crate::commands::admin::connector::command_context;
use crate::commands::backup_error::into_failure;
use crate::commands::interruption::{interruptible, run_until_signal};
use crate::commands::observer::TerminalObserver;
use crate::server::backup_runner::{DAMAGED_EXIT_CODE, RunnerMessage};
use clap::{Args, Subcommand};
use flotilla_backup::{
    BackupOptions, BackupPath, BaseBackupChoice, NodeDisk, check_backup, delete_backup, prune_backups,
    record_good_backup, scrub_backups, take_backup,
};
use parent::{ParentObserver, send_to_parent, terminate_with_parent};
use rustix::process::{getpriority_process, setpriority_process};
use serde_json::json;
use service_cli::arguments::{parse_bytes, parse_timeout, parse_wait};
use service_cli::output::OutputFormat;
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::{Failure, NodesFlag};
use shardctrler::{BackupRecord, BackupRetention};
use std::path::{Path, PathBuf};
use std::time::Duration;
use storage::StorageArgs;
use summary::{describe_gaps, print_check, print_summary, summarize_backup};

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

S3 keys and chosen passwords need the cluster's signing key. The backup has that only if the cluster has a recovery key, from
`flotilla cluster create` or `flotilla token recovery-key`.

If the cluster requires tokens, the command needs one with the role backup or admin.

Exit codes:
  0  done
  1  failed, or `check` has found that the backup does not restore
  2  the command line is wrong
  3  the backup restores, but lacks what is named: shards, trees, values, chunks or the signing key; or an earlier dated one is damaged
  129, 130, 143  SIGHUP, Ctrl-C or SIGTERM ended it";

const DELETE_HELP: &str =
    "The command also refuses a backup that is being read, or whose folder holds other files.
If it is interrupted, run it again.

Exit codes: 0 done, 1 refused or failed, 2 wrong command line, 3 there is no backup.";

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
    /// Copy only the changes since this backup, which must be beside the new one; with --dated, `last` means the folder's latest
    #[arg(long, value_name = "FOLDER")]
    since: Option<PathBuf>,
    /// Create a subfolder named after the nodes' time, such as 2026-12-21T03-00-00Z
    #[arg(long)]
    dated: bool,
    /// Which dated backups stay, once the new one is complete: a count, or tiers such as 1d:7d,7d:90d
    #[arg(long, value_name = "RULE", requires = "dated")]
    keep: Option<BackupRetention>,
    /// Limit in bytes per second for copying from the nodes and for writing the folder [default: none on an idle cluster;
    /// on a busy one the command gives way to clients]
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Leave out buckets, files, topics, logs and metrics
    #[arg(long)]
    without_files: bool,
    /// Go on without the groups that have no quorum, and name what is missing
    #[arg(long)]
    allow_partial: bool,
    /// How long to wait for a tree that is being imported or deleted
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_wait)]
    tree_timeout: Duration,
    /// Run as the child of a node, which records the backup, and cancels it by closing standard input
    #[arg(long, hide = true)]
    scheduled: bool,
    /// Fail rather than leave out a chunk whose nodes are down
    #[arg(long, hide = true)]
    needs_all_chunks: bool,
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

// What a node tells the backup that it starts. A doc comment would replace the command's description.
#[derive(Debug, clap::Args)]
pub(super) struct NodeDiskArgs {
    /// The node's data directory
    #[arg(long, hide = true, value_name = "DIRECTORY")]
    node_data: Option<PathBuf>,
    /// The space to leave free on its disk
    #[arg(long, hide = true, value_name = "BYTES", default_value_t = 0)]
    node_free_bytes_min: u64,
    /// The cluster has written to the folder before
    #[arg(long, hide = true)]
    expect_folder: bool,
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
    #[command(after_help = DELETE_HELP)]
    #[command(after_long_help = "Example:\n  flotilla backup delete backups/monday")]
    Delete {
        /// The backup's folder, or s3://BUCKET/PATH
        folder: PathBuf,
    },
    /// Show the last good backup, and set the schedule by which the nodes take backups
    Schedule(schedule::BackupScheduleArgs),
}

impl NodeDiskArgs {
    pub(super) fn to_node_disk(&self) -> NodeDisk {
        let Self { node_free_bytes_min, expect_folder, .. } = *self;
        NodeDisk { node_data: self.node_data.clone(), node_free_bytes_min, expect_folder }
    }
}

impl BackupArgs {
    fn to_options(&self, folder: BackupPath) -> BackupOptions {
        let Self { dated, rate, without_files, allow_partial, tree_timeout, timeout, .. } = *self;
        let since = self.since.clone().map(|since| {
            if since.as_os_str() == "last" {
                BaseBackupChoice::Latest
            } else {
                BaseBackupChoice::Folder(since)
            }
        });
        let node_disk = self.node_disk.to_node_disk();
        BackupOptions {
            folder,
            since,
            dated,
            keep: self.keep.clone(),
            rate,
            without_files,
            allow_partial,
            needs_all_chunks: self.needs_all_chunks,
            tree_timeout,
            timeout,
            node_disk,
        }
    }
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
        BackupCommand::Show { folder } => listing::print_backup(&folder, output),
        BackupCommand::Check { folder, storage } => {
            let (mut signals, folder) =
                (ShutdownSignalReceiver::install_handlers()?, interruptible(storage.resolve(&folder)?)?);
            let observer = TerminalObserver::default();
            let report =
                run_until_signal(&mut signals, check_backup(&folder, &observer), NOTHING_WRITTEN).await?;
            print_check(&report, output)
        }
        BackupCommand::List { folder } => listing::print_backups(&folder, output),
        BackupCommand::Delete { folder } => {
            delete_backup(&storage::resolve_address(&folder)?).map_err(into_failure)?;
            let json = json!({"status": "deleted", "folder": folder.to_string_lossy()});
            Ok(output.write_text_or_json(format!("deleted {}", folder.display()), json)?)
        }
        BackupCommand::Schedule(args) => schedule::run_schedule_command(&args).await,
    }
}

async fn run_backup_command(args: &BackupArgs, folder: &Path) -> Result<(), Failure> {
    let context = if args.scheduled {
        terminate_with_parent()?;
        command_context(&args.nodes, ParentObserver { is_quiet: false })
    } else {
        command_context(&args.nodes, TerminalObserver::default())
    };
    // Before signals are caught: the passphrase may come from a pipe or a terminal.
    let options = args.to_options(args.storage.resolve(folder)?);
    options.node_disk.check_destination(&options.folder, &*context.observer).map_err(into_failure)?;
    let mut signals = ShutdownSignalReceiver::install_handlers()?;
    let options = BackupOptions { folder: interruptible(options.folder)?, ..options };
    let backup = run_until_signal(&mut signals, take_backup(&context, &options), NOTHING_WRITTEN).await?;
    let pruning = Box::pin(async { Ok(prune_backups(&context, &options, &backup).await) });
    // The new backup is reported even if the old ones cannot be removed.
    let pruned = match run_until_signal(&mut signals, pruning, ", old backups stay").await {
        Ok(Err(error @ flotilla_backup::Error::NewBackupDamaged(_))) => return Err(into_failure(error)),
        pruned => pruned.and_then(|pruned| pruned.map_err(into_failure)),
    };
    let good = backup.to_record(&options.folder).ok().filter(|_| !backup.manifest.lacks_signing_key());
    let printed = if args.scheduled {
        let gaps = describe_gaps(&backup.manifest);
        send_to_parent(&match good {
            Some(BackupRecord { taken_ms, location, .. }) => RunnerMessage::Point { taken_ms, location },
            None => RunnerMessage::Damage(gaps.clone().unwrap_or_default()),
        });
        gaps.map_or(Ok(()), |gaps| Err(Failure::Exit(DAMAGED_EXIT_CODE, gaps)))
    } else {
        if let Some(good) = &good {
            record_good_backup(&context, &options, good).await;
        }
        let (text, made) = summarize_backup(&backup.manifest, &backup.folder);
        print_summary(args.output, text, made, &backup.manifest)
    };
    // Last, so that the new backup counts even if an old file hangs.
    let pruned = match pruned {
        Ok(()) => {
            let scrubbing = Box::pin(scrub_backups(&context, &options, &backup));
            run_until_signal(&mut signals, scrubbing, ", the new backup stays").await.and_then(|damage| {
                if damage.is_empty() {
                    Ok(())
                } else {
                    Err(Failure::Exit(DAMAGED_EXIT_CODE, damage.join("\n")))
                }
            })
        }
        failed => failed,
    };
    match (printed, pruned) {
        (Err(Failure::Exit(code, damage)), Err(why)) => Err(Failure::Exit(code, format!("{damage}\n{why}"))),
        (printed, pruned) => pruned.and(printed),
    }
}
