//! `flotilla restore-point schedule`.

use super::record::parse_point_interval_ms;
use crate::commands::admin::{AdminConnectionArgs, EXIT_CODES};
use crate::commands::backup::schedule::{ScheduleFieldArgs, delete_schedule, set_schedule, show_schedule};
use service_cli::Failure;
use shardctrler::{BackupRetention, BackupScheduleKind};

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
        #[command(flatten)]
        fields: ScheduleFieldArgs,
        /// The time between points: 10s, 1m, 1h [default for a new schedule: 1m]
        #[arg(long, value_name = "TIME", value_parser = parse_point_interval_ms)]
        every: Option<u64>,
        /// Which points stay: a count, or tiers [default for a new schedule: the folder's last rule; in a new folder, all:2h,1h:2d,1d:14d]
        #[arg(long, value_name = "RULE")]
        keep: Option<BackupRetention>,
    },
    /// Stop recording, and stop warning of overdue points; the existing ones stay
    #[command(after_long_help = "Example:\n  flotilla restore-point schedule delete")]
    Delete,
}

pub(super) async fn run(ScheduleArgs { admin, command }: &ScheduleArgs) -> Result<(), Failure> {
    let kind = BackupScheduleKind::RestorePoints;
    match command {
        None | Some(ScheduleCommand::Show) => show_schedule(admin, kind).await,
        Some(ScheduleCommand::Create { fields, every, keep }) => {
            let done = "restore points are scheduled; `flotilla restore-point schedule` shows the last";
            set_schedule(admin, kind, fields, (*every, None, keep.as_ref()), done).await
        }
        Some(ScheduleCommand::Delete) => delete_schedule(admin, kind).await,
    }
}
