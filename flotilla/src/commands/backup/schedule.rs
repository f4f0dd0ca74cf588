//! `flotilla backup schedule`, and how a scheduled backup follows its parent node.

use crate::commands::admin::{self, AdminConnectionArgs, EXIT_CODES};
use crate::commands::backup_error::into_failure;
use crate::commands::status::backups::describe_backups;
use common::time::TimeForm;
use common::units::parse_duration;
use flotilla_backup::bucket_name;
use kvserver::service::{BackupScheduleJson, BackupStatusJson};
use rustix::process::{Signal, getpid, kill_process};
use serde_json::json;
use service_cli::arguments::{read_time_argument, to_millis};
use service_cli::{Failure, RouteCall};
use shardctrler::BackupSchedule;
use std::io;
use std::path::Path;

const DAY_MS: u64 = 86_400_000;

#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(super) struct BackupScheduleArgs {
    #[command(flatten)]
    admin: AdminConnectionArgs,
    #[command(subcommand)]
    command: Option<BackupScheduleCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum BackupScheduleCommand {
    /// Show the schedule and the last good backup; the default
    #[command(after_long_help = "Example:\n  flotilla backup schedule show")]
    Show,
    /// Have the nodes take backups, the first at once. They read their secrets from the settings backup.*
    ///
    /// A cluster has one schedule, which this replaces.
    #[command(visible_alias = "set")]
    #[command(
        after_long_help = "Example:\n  flotilla backup schedule create s3://backups/flotilla --every 6h --keep 28"
    )]
    Create {
        /// s3://BUCKET/PATH, or an absolute path on the nodes. The backups go to a subfolder named after the cluster's id
        destination: String,
        /// The time between backups: 30m, 6h, 1d
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_interval_ms)]
        every: u64,
        /// The time of day from which the intervals count; local time unless it names a zone
        #[arg(long, value_name = "HH:MM", default_value = "03:00 UTC", value_parser = parse_time_of_day_ms)]
        at: u64,
        /// Keep this many backups, and those that they build on
        #[arg(long, value_name = "COUNT", default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
        keep: u32,
        /// Leave out buckets, files, topics, logs and metrics
        #[arg(long)]
        without_files: bool,
    },
    /// Stop taking backups; the existing ones stay
    #[command(visible_alias = "remove")]
    #[command(after_long_help = "Example:\n  flotilla backup schedule delete")]
    Delete,
}

pub(super) async fn run_schedule_command(
    BackupScheduleArgs { admin, command }: &BackupScheduleArgs,
) -> Result<(), Failure> {
    match command {
        None | Some(BackupScheduleCommand::Show) => {
            let text = |status: &BackupStatusJson| {
                describe_backups(status)
                    + if status.schedule.is_none() { "backup schedule: none\n" } else { "" }
            };
            admin::request_and_print(admin, RouteCall::get(BackupStatusJson::PATH), text).await
        }
        Some(BackupScheduleCommand::Create { destination, every, at, keep, without_files }) => {
            check_destination_address(destination)?;
            let body = json!({
                "destination": destination, "interval_ms": every, "offset_ms": at, "keep": keep, "without_files": without_files,
            });
            let done = "backups are scheduled; `flotilla backup schedule` shows whether they succeed";
            admin::request_map_change(admin, RouteCall::put(BackupScheduleJson::PATH, body), done).await
        }
        Some(BackupScheduleCommand::Delete) => {
            admin::request_map_change(
                admin,
                RouteCall::delete(BackupScheduleJson::PATH),
                "no backups are scheduled",
            )
            .await
        }
    }
}

/// Checks that `destination` means the same on every node.
pub(crate) fn check_destination_address(destination: &str) -> Result<(), Failure> {
    if bucket_name(Path::new(destination)).map_err(into_failure)?.is_none() && !destination.starts_with('/') {
        return Err(Failure::Usage(format!(
            "the nodes write the backups, so the path must be absolute: {destination}"
        )));
    }
    Ok(())
}

/// Makes this process yield to the node that started it. The kernel kills it first when memory runs out, and it gets SIGTERM once
/// the node closes its standard input, or dies.
pub(crate) fn terminate_with_parent() -> Result<(), Failure> {
    // It has inherited the node's protection. Any process may raise its own score.
    if let Err(error) = std::fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::warn!(%error, "if memory runs out, the kernel may kill the node instead of its backup");
    }
    let watch = || {
        let closed = io::copy(&mut io::stdin(), &mut io::sink());
        let signalled = kill_process(getpid(), Signal::TERM);
        tracing::debug!(?closed, ?signalled, "the node has cancelled the backup");
    };
    let thread = std::thread::Builder::new().name("parent-watch".into()).spawn(watch);
    thread.map(drop).map_err(|error| Failure::Failed(format!("cannot start a thread: {error}")))
}

pub(crate) fn parse_interval_ms(text: &str) -> Result<u64, String> {
    // `--every 24` is not meant as seconds.
    let ms = Some(to_millis(parse_duration(text)?)).filter(|_| text.ends_with(char::is_alphabetic));
    ms.filter(|ms| BackupSchedule::INTERVAL_MS.contains(ms))
        .ok_or_else(|| "expected 1s to 366d, with its unit".to_owned())
}

/// The time after midnight UTC, by the zone's offset of today.
fn parse_time_of_day_ms(text: &str) -> Result<u64, String> {
    let time = read_time_argument(text).map_err(|failure| failure.to_string())?;
    if time.form != TimeForm::TimeOfDay {
        return Err("expected a time of day without a date, such as 03:00 or '03:00 UTC'".to_owned());
    }
    Ok(time.unix_ms % DAY_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The schedule stores a time of day in UTC, also where that falls on another date.
    #[test]
    fn times_of_day_become_utc() {
        assert_eq!(parse_time_of_day_ms("3:00 UTC"), Ok(3 * 3_600_000));
        assert_eq!(parse_time_of_day_ms("00:30 +02:00"), Ok(DAY_MS - 5_400_000));
        for wrong in ["24:30 UTC", "3", "2027-01-04 03:00 UTC", "+1h"] {
            parse_time_of_day_ms(wrong).expect_err(wrong);
        }
    }
}
