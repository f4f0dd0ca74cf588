//! `flotilla restore-point schedule`.

use super::arguments::PointPolicyArgs;
use crate::commands::admin::connector::command_context;
use crate::commands::admin::{self, AdminConnectionArgs, EXIT_CODES};
use crate::commands::backup::schedule::check_destination_address;
use crate::commands::observer::TerminalObserver;
use crate::commands::status::backups::describe_restore_points;
use flotilla_backup::warn_of_missing_recovery_key;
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
    /// Have the nodes record points, the first at once. They read their secrets from the settings backup.*
    ///
    /// A cluster has one such schedule, which this replaces. That of `flotilla backup schedule` stays.
    #[command(after_long_help = "Example:\n  flotilla restore-point schedule create s3://backups/points")]
    Create {
        /// s3://BUCKET/PATH, or an absolute path that all nodes share. The points go to a subfolder named after the cluster's id
        destination: String,
        #[command(flatten)]
        policy: PointPolicyArgs,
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
        Some(ScheduleCommand::Create { destination, policy }) => {
            check_destination_address(destination)?;
            let body = json!({
                "destination": destination, "interval_ms": policy.every, "without_files": policy.without_files,
                "keep": policy.keep.as_ref().map(ToString::to_string),
            });
            let done = "restore points are scheduled; `flotilla restore-point schedule` shows the last";
            admin::request_map_change(admin, RouteCall::put(path, body), done).await?;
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
