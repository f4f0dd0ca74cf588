//! The hidden `flotilla restore-point preview`: a dry run for the console, of which it prints a summary of bounded size.
//!
//! It takes the flags of `flotilla restore`, so that the two cannot disagree, but no flag makes it write.

use crate::commands::backup::parent::terminate_with_parent;
use crate::commands::change_output::summarize_changes;
use crate::commands::restore::RestoreArgs;
use service_cli::Failure;
use service_cli::output::write_line;
use service_host::backup_reader::RestoreChangeSummary;

#[derive(Debug, clap::Args)]
pub(super) struct PreviewArgs {
    #[command(flatten)]
    restore: RestoreArgs,
    /// Run as the child of a node, which ends the command by closing standard input
    #[arg(long, hide = true)]
    scheduled: bool,
}

pub(super) async fn run(args: &PreviewArgs) -> Result<(), Failure> {
    if args.scheduled {
        terminate_with_parent()?;
    }
    let report = args.restore.compare_with_cluster().await?;
    let preview = RestoreChangeSummary {
        folder: report.folder.display().to_string(),
        taken_ms: report.manifest.taken_ms,
        ..summarize_changes(&report.comparison, report.expiry_shift_ms).await?
    };
    Ok(write_line(&serde_json::json!(preview).to_string())?)
}
