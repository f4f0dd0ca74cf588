//! `flotilla restore-point schedule`.

use super::arguments::parse_point_interval_ms;
use crate::commands::admin::connector::command_context;
use crate::commands::admin::{self, AdminConnectionArgs, EXIT_CODES};
use crate::commands::backup::schedule::{ScheduledFilesArgs, check_destination_address, schedule_update};
use crate::commands::observer::TerminalObserver;
use crate::commands::status::backups::describe_restore_points;
use flotilla_backup::{PointRetention, warn_of_missing_recovery_key};
use kvserver::service::{RestorePointScheduleJson, RestorePointStatusJson};
use serde_json::json;
use service_cli::{Failure, RouteCall};

#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(super) struct ScheduleArgs {
    #[command(flatten)]
    admin: AdminConnectionArgs,
    #[command(subcommand)]
    command: Option<ScheduleCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum ScheduleCommand {
    /// Show the schedule, the last point and the last error; the default
    #[command(after_long_help = "Example:\n  flotilla restore-point schedule show")]
    Show,
    /// Have the nodes record points, the first at once, or change their schedule. They read their secrets from the settings backup.*
    ///
    /// A cluster has one such schedule, besides that of `flotilla backup schedule`. If it exists, only what you name changes, and
    /// the command asks before it keeps fewer points.
    #[command(visible_alias = "set")]
    #[command(after_long_help = "Example:\n  flotilla restore-point schedule create s3://backups/points")]
    Create {
        /// s3://BUCKET/PATH, or an absolute path that all nodes share; a new schedule needs it. The points go to a subfolder named
        /// after the cluster's id
        destination: Option<String>,
        /// The time between points: 10s, 1m, 1h [default for a new schedule: 1m]
        #[arg(long, value_name = "TIME", value_parser = parse_point_interval_ms)]
        every: Option<u64>,
        /// How old points thin out [default for a new schedule: the folder's last rule; in a new folder, all:2h,1h:2d,1d:14d]
        #[arg(long, value_name = "RULE")]
        keep: Option<PointRetention>,
        #[command(flatten)]
        files: ScheduledFilesArgs,
        /// Do not ask before earlier points are deleted
        #[arg(long)]
        yes: bool,
    },
    /// Stop recording, and stop warning of overdue points; the existing ones stay
    #[command(after_long_help = "Example:\n  flotilla restore-point schedule delete")]
    Delete,
}

pub(super) async fn run(ScheduleArgs { admin, command }: &ScheduleArgs) -> Result<(), Failure> {
    let path = RestorePointScheduleJson::PATH;
    match command {
        None | Some(ScheduleCommand::Show) => {
            let text = |status: &RestorePointStatusJson| {
                describe_restore_points(status)
                    + if status.schedule.is_none() { "restore point schedule: none\n" } else { "" }
            };
            admin::request_and_print(admin, RouteCall::get(RestorePointStatusJson::PATH), text).await
        }
        Some(ScheduleCommand::Create { destination, every, keep, files, yes }) => {
            destination.as_deref().map_or(Ok(()), check_destination_address)?;
            let body = json!({
                "destination": destination, "interval_ms": every, "without_files": files.without_files(),
                "keep": keep.as_ref().map(ToString::to_string),
            });
            let done = "restore points are scheduled; `flotilla restore-point schedule` shows the last";
            admin::request_map_change(admin, schedule_update(path, body).confirmed(*yes), done).await?;
            let context = command_context(&admin.nodes, TerminalObserver::default());
            if let Err(why) = warn_of_missing_recovery_key(&context).await {
                tracing::warn!("cannot tell whether the cluster has a recovery key: {why}");
            }
            Ok(())
        }
        Some(ScheduleCommand::Delete) => {
            admin::request_map_change(admin, RouteCall::delete(path), "no restore points are scheduled").await
        }
    }
}
