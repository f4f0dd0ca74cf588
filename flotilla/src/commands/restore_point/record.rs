//! `flotilla restore-point record`, in the foreground or as the child of a node.

use crate::commands::admin::connector::command_context;
use crate::commands::backup::NodeDiskArgs;
use crate::commands::backup::parent::{ParentObserver, send_to_parent, terminate_with_parent};
use crate::commands::backup::schedule::parse_interval_ms;
use crate::commands::backup::storage::StorageArgs;
use crate::commands::backup::summary::describe_gaps;
use crate::commands::backup_error::{from_failure, into_failure};
use crate::commands::interruption::{interruptible, run_until_signal};
use crate::commands::observer::TerminalObserver;
use crate::server::backup_runner::{DAMAGED_EXIT_CODE, RunnerMessage};
use flotilla_backup::{
    Context, Error, RecordedPoint, RecorderEvent, RecorderOptions, find_recording_folder, probe_recorder,
    read_folder_retention, record_points, report_point_attempt,
};
use serde_json::json;
use service_cli::arguments::to_millis;
use service_cli::output::OutputFormat;
use service_cli::signals::ShutdownSignalReceiver;
use service_cli::terminal::format_bytes;
use service_cli::{Failure, NodesFlag, ShutdownSignal, confirm_loss};
use shardctrler::{BackupRecord, BackupRetention, BackupScheduleKind};
use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

const POINTS_STAY: &str = ", the recorded points stay";

const HELP: &str = "The first point copies the whole cluster, and each later one only the changes. After the first, the command
reports a failure and tries again, unless the store's keys or the token are refused three times in a row. It needs the same
token, passphrase and variables as `flotilla backup`.

Exit codes:
  0  --count points are recorded
  1  failed
  2  the command line is wrong
  3  the last point restores, but lacks something
  129, 130, 143  SIGHUP, Ctrl-C or SIGTERM ended it";

/// The last point or error; `None` before the first.
type LastAttempt = Option<Result<BackupRecord, String>>;

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct RecordArgs {
    /// The folder of points, or s3://BUCKET/PATH
    destination: PathBuf,
    /// The time between points: 10s, 1m, 1h
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_point_interval_ms)]
    every: u64,
    /// Which points stay: a count, or tiers [default: the folder's last rule; in a new folder, all:2h,1h:2d,1d:14d]
    #[arg(long, value_name = "RULE")]
    keep: Option<BackupRetention>,
    /// Leave out buckets, files, topics, logs and metrics
    #[arg(long)]
    without_files: bool,
    /// Stop after this many points
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Do not ask if --keep keeps less than the folder's rule
    #[arg(long)]
    yes: bool,
    /// Run as the child of a node, which reads the output, and ends the command by closing standard input
    #[arg(long, hide = true)]
    scheduled: bool,
    /// Only check that recording could begin
    #[arg(long, hide = true)]
    probe: bool,
    #[command(flatten)]
    node_disk: NodeDiskArgs,
    #[command(flatten)]
    storage: StorageArgs,
    #[command(flatten)]
    nodes: NodesFlag,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) async fn run(args: &RecordArgs) -> Result<(), Failure> {
    let context = if args.scheduled {
        terminate_with_parent()?;
        command_context(&args.nodes, ParentObserver { is_quiet: args.probe })
    } else {
        command_context(&args.nodes, TerminalObserver::default())
    };
    // Before signals are caught: the passphrase may come from a pipe or a terminal.
    let (folder, node_disk) = (args.storage.resolve(&args.destination)?, args.node_disk.to_node_disk());
    node_disk.check_destination(&folder, &*context.observer).map_err(into_failure)?;
    let mut signals = ShutdownSignalReceiver::install_handlers()?;
    let mut folder = interruptible(folder)?;
    if !args.scheduled {
        folder = run_until_signal(&mut signals, find_recording_folder(&context, folder), "").await?;
    }
    let options = RecorderOptions {
        folder,
        interval: Duration::from_millis(args.every),
        retention: args.keep.clone(),
        count: args.count,
        without_files: args.without_files,
        node_disk,
    };
    if args.probe {
        run_until_signal(&mut signals, probe_recorder(&context, &options), "").await
    } else if args.scheduled {
        let recording =
            record_points(&context, &options, |event| send_to_parent(&to_message(&options, event)));
        run_until_signal(&mut signals, recording, POINTS_STAY).await
    } else {
        if !args.yes {
            run_until_signal(&mut signals, confirm_retention(&options, &args.destination), "").await?;
        }
        record_in_foreground(&context, &options, args.output, &mut signals).await
    }
}

pub(super) fn parse_point_interval_ms(text: &str) -> Result<u64, String> {
    let ms = parse_interval_ms(text)
        .ok()
        .filter(|ms| BackupScheduleKind::RestorePoints.interval_ms_range().contains(ms));
    ms.ok_or_else(|| "expected 1s to 1d, with its unit".to_owned())
}

/// Asks if `--keep` removes points that the folder's rule keeps.
async fn confirm_retention(options: &RecorderOptions, destination: &Path) -> Result<(), Error> {
    let Some(new) = &options.retention else { return Ok(()) };
    match read_folder_retention(&options.folder)? {
        Some(old) if !new.keeps_all_of(&old) => {
            let folder = destination.display();
            let loss = format!(
                "this deletes the restore points in {folder} that {new} does not keep; the folder keeps {old}"
            );
            confirm_loss(&loss, "").await.map_err(from_failure)
        }
        _ => Ok(()),
    }
}

async fn record_in_foreground(
    context: &Context,
    options: &RecorderOptions,
    output: OutputFormat,
    signals: &mut ShutdownSignalReceiver,
) -> Result<(), Failure> {
    let (attempts, output_error) = (watch::Sender::<LastAttempt>::new(None), watch::Sender::new(None));
    let (reported, mut output_failed) = (attempts.subscribe(), output_error.subscribe());
    let gaps = RefCell::new(None);
    let recording = record_points(context, options, |event| {
        let attempt = match event {
            RecorderEvent::Recorded(point) => {
                // A point without the signing key still counts as the last one: it undoes mistakes in its own cluster.
                gaps.replace(describe_gaps(&point.backup.manifest));
                if let Err(error) = print_point(&point, output) {
                    output_error.send_replace(Some(error));
                }
                point.backup.to_record(&options.folder)
            }
            RecorderEvent::Failed(error) => Err(into_failure(error).to_string()),
        };
        if let Err(why) = &attempt {
            tracing::warn!("{why}");
        }
        attempts.send_replace(Some(attempt));
    });
    let ended = tokio::select! {
        ended = run_until_signal(signals, recording, POINTS_STAY) => ended,
        () = report_attempts(context, options, reported) => Ok(()),
        _ = output_failed.changed() => Ok(()),
    };
    let last = attempts.borrow().clone();
    // After Ctrl-C, nobody expects another point. After SIGTERM, a service manager should start the command again.
    if let (Some(last), Ok(()) | Err(Failure::Interrupted(ShutdownSignal::Interrupt, _))) = (&last, &ended)
        && let Err(why) = report_point_attempt(context, options, last, false).await
    {
        warn_unreported(&why);
    }
    ended?;
    match (output_error.send_replace(None), gaps.take()) {
        (Some(error), _) => Err(error.into()),
        (None, Some(gaps)) => Err(Failure::Exit(DAMAGED_EXIT_CODE, gaps)),
        (None, None) => Ok(()),
    }
}

/// Runs beside the recorder, so that a slow controller delays no point.
async fn report_attempts(
    context: &Context,
    options: &RecorderOptions,
    mut attempts: watch::Receiver<LastAttempt>,
) {
    let mut has_warned = false;
    while attempts.changed().await.is_ok() {
        let Some(attempt) = attempts.borrow_and_update().clone() else { continue };
        let reported = report_point_attempt(context, options, &attempt, true).await;
        if let (Err(why), false) = (&reported, has_warned) {
            warn_unreported(why);
        }
        has_warned = reported.is_err();
    }
}

fn warn_unreported(why: &Error) {
    tracing::warn!("`flotilla status` may not show the last restore point: {why}");
}

fn print_point(point: &RecordedPoint, output: OutputFormat) -> std::io::Result<()> {
    let taken_ms = point.backup.manifest.taken_ms;
    let (taken, folder) =
        (flotilla_backup::format_point_time(taken_ms), point.backup.folder.to_string_lossy());
    let (duration_ms, pause_ms) = (to_millis(point.duration), to_millis(point.pause));
    let (changes, bytes) = (point.changes, format_bytes(point.written_bytes));
    let text = format!("{taken}: {changes} changes, {bytes} in {duration_ms} ms, {folder}");
    let json = json!({
        "folder": folder, "taken": taken, "taken_ms": taken_ms, "changes": changes, "written_bytes": point.written_bytes,
        "duration_ms": duration_ms, "pause_ms": pause_ms, "is_resync": point.is_resync,
    });
    output.write_text_or_json(text, json)
}

fn to_message(options: &RecorderOptions, event: RecorderEvent) -> RunnerMessage {
    match event {
        RecorderEvent::Recorded(point) => match point.backup.to_record(&options.folder) {
            Ok(BackupRecord { taken_ms, location, .. }) => RunnerMessage::Point { taken_ms, location },
            Err(damage) => RunnerMessage::Damage(damage),
        },
        RecorderEvent::Failed(error) => RunnerMessage::Failure(into_failure(error).to_string()),
    }
}
