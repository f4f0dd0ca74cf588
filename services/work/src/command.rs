//! `flotilla work` and `flotilla worker`, and what they share with the commands of services that submit tasks.

mod follow;
mod printer;
mod program;
mod tasks;
mod wait;
mod words;
mod work;
mod worker;

pub use printer::{print_log, print_log_as, print_task_logs};
pub use wait::{DelayNoticePrinter, report_skipped, wait_or_cancel};
pub(crate) use words::word_command;

use crate::executor::TaskExecutor;
use bytes::Bytes;
use service_cli::{CliCommand, CommandHelpGroup, Failure};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

/// The commands. A worker runs the executors that `hands` creates for its `--lend` address.
pub(crate) fn cli_commands(
    hands: impl FnOnce(&str) -> Vec<Arc<dyn TaskExecutor>> + 'static,
) -> Vec<CliCommand> {
    let worker = async |args| worker::run(args, hands).await;
    vec![
        CliCommand::new("worker", CommandHelpGroup::Jobs, "Run the cluster's tasks on this machine", worker),
        CliCommand::new(
            "work",
            CommandHelpGroup::Jobs,
            "Run programs on workers, and inspect jobs",
            work::run,
        ),
    ]
}

/// Reads a file to upload with a task: its bytes, and whether it is executable.
pub async fn read_file(path: &Path) -> Result<(Bytes, bool), Failure> {
    let unreadable = |error| Failure::Failed(format!("cannot read {}: {error}", path.display()));
    let bytes = tokio::fs::read(path).await.map_err(unreadable)?;
    let mode = tokio::fs::metadata(path).await.map_err(unreadable)?.permissions().mode();
    Ok((bytes.into(), mode & 0o111 != 0))
}
