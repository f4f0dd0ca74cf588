//! `flotilla restore-point`: backups that follow each other within a minute, and hold only the changes.

mod listing;
mod preview;
mod record;
mod schedule;

use service_cli::Failure;

const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed, 2 wrong command line.";

/// Record restore points, to which `flotilla restore --at` goes back.
#[derive(Debug, clap::Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct RestorePointArgs {
    #[command(subcommand)]
    command: RestorePointCommand,
}

#[derive(Debug, clap::Subcommand)]
enum RestorePointCommand {
    /// Record points until stopped, and print a line for each
    #[command(after_long_help = "Example:\n  flotilla restore-point record s3://backups/points --every 30s")]
    Record(Box<record::RecordArgs>),
    /// List the points, newest last
    #[command(after_long_help = "Example:\n  flotilla restore-point list")]
    List(listing::ListArgs),
    /// Show the last point, and set the schedule by which the nodes record
    Schedule(schedule::ScheduleArgs),
    /// Summarize a dry run of `flotilla restore` for the console
    #[command(hide = true)]
    Preview(Box<preview::PreviewArgs>),
}

/// Runs the command.
pub(crate) async fn run(args: RestorePointArgs) -> Result<(), Failure> {
    match &args.command {
        RestorePointCommand::Record(args) => record::run(args).await,
        RestorePointCommand::List(args) => listing::run(args).await,
        RestorePointCommand::Schedule(args) => schedule::run(args).await,
        RestorePointCommand::Preview(args) => preview::run(args).await,
    }
}
