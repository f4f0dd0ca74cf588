//! `flotilla backup schedule`, and how a scheduled backup follows its parent node.

use crate::commands::admin::{self, AdminConnectionArgs, EXIT_CODES};
use crate::commands::backup_error::into_failure;
use crate::commands::status::backups::describe_backups;
use common::time::TimeForm;
use common::units::parse_duration;
use flotilla_backup::bucket_name;
use kvserver::service::{BackupScheduleJson, BackupStatusJson};
use rustix::process::{Signal, getpid, kill_process};
use serde_json::{Value, json};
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
    /// Have the nodes take backups, the first at once, or change their schedule. They read their secrets from the settings backup.*
    ///
    /// A cluster has one schedule. If it exists, only what you name changes, and the command asks before it keeps fewer backups
    /// or keeps them for less time.
    #[command(visible_alias = "set")]
    #[command(
        after_long_help = "Examples:\n  flotilla backup schedule create s3://backups/flotilla --every 6h --keep 28\n  flotilla backup schedule set --at 04:00"
    )]
    Create {
        /// s3://BUCKET/PATH, or an absolute path on the nodes; a new schedule needs it. The backups go to a subfolder named after
        /// the cluster's id
        destination: Option<String>,
        /// The time between backups: 30m, 6h, 1d [default for a new schedule: 1d]
        #[arg(long, value_name = "TIME", value_parser = parse_interval_ms)]
        every: Option<u64>,
        /// The time of day from which the intervals count; local time unless it names a zone [default for a new schedule: 03:00 UTC]
        #[arg(long, value_name = "HH:MM", value_parser = parse_time_of_day_ms)]
        at: Option<u64>,
        /// Keep this many backups, and those that they build on [default for a new schedule: 7]
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        #[command(flatten)]
        files: ScheduledFilesArgs,
        /// Do not ask before earlier backups are deleted
        #[arg(long)]
        yes: bool,
    },
    /// Stop taking backups; the existing ones stay
    #[command(visible_alias = "remove")]
    #[command(after_long_help = "Example:\n  flotilla backup schedule delete")]
    Delete,
}

// A doc comment would replace the command's own help.
#[derive(Debug, clap::Args)]
pub(crate) struct ScheduledFilesArgs {
    /// Leave out buckets, files, topics, logs and metrics
    #[arg(long)]
    without_files: bool,
    /// Include them, as a new schedule does by default
    #[arg(long, conflicts_with = "without_files")]
    with_files: bool,
}

impl ScheduledFilesArgs {
    /// `None` if neither flag is given.
    pub(crate) fn without_files(&self) -> Option<bool> {
        (self.without_files || self.with_files).then_some(self.without_files)
    }
}

/// A request that changes those of `fields` that are not null. Earlier releases refuse a null.
pub(crate) fn schedule_update(path: &str, mut fields: Value) -> RouteCall {
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    RouteCall::put(path, fields)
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
        Some(BackupScheduleCommand::Create { destination, every, at, keep, files, yes }) => {
            destination.as_deref().map_or(Ok(()), check_destination_address)?;
            let body = json!({
                "destination": destination, "interval_ms": every, "offset_ms": at, "keep": keep, "without_files": files.without_files(),
            });
            let done = "backups are scheduled; `flotilla backup schedule` shows whether they succeed";
            admin::request_map_change(
                admin,
                schedule_update(BackupScheduleJson::PATH, body).confirmed(*yes),
                done,
            )
            .await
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
