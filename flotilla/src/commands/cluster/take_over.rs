//! `flotilla cluster take-over`: lets a restored cluster act in place of its original.

use crate::commands::admin::connector::command_context;
use crate::commands::backup_error::into_failure;
use crate::commands::observer::TerminalObserver;
use flotilla_backup::{AdminOptions, take_over_cluster};
use serde_json::json;
use service_cli::arguments::parse_timeout;
use service_cli::output::OutputFormat;
use service_cli::{Failure, NodesFlag};
use std::time::Duration;

const HELP: &str = "Examples:
  flotilla cluster take-over --dry-run
  flotilla cluster take-over --yes

Exit codes:
  0  done, or nothing waited
  1  refused or failed: remove the cause, and run it again
  2  the command line is wrong, or --yes is needed";

/// Start the schedules, alerts, tokens, retention and backup schedules that a restore has brought
///
/// A restored cluster serves its data, but acts only after this command. It lists what it starts, and asks. Do not run it in a copy
/// of a cluster that still runs, because both would then call the same systems.
///
/// The backup's tokens may have been revoked since. Discard those with `flotilla token revoke` first.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct TakeOverArgs {
    /// List what would start, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask
    #[arg(long)]
    yes: bool,
    /// Timeout per request: 500ms, 10s (or 10), 1m; at most 1m
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    timeout: Duration,
}

pub(super) async fn run(args: TakeOverArgs, nodes: &NodesFlag, output: OutputFormat) -> Result<(), Failure> {
    let context = command_context(nodes, TerminalObserver { is_confirmed: args.yes });
    let options = AdminOptions { nodes: None, timeout: args.timeout, expected_epoch: None };
    let report = take_over_cluster(&context, options, args.dry_run).await.map_err(into_failure)?;
    let listing = report.describe();
    let text = match (listing.is_empty(), args.dry_run) {
        (true, _) => "nothing waits for a take-over".to_owned(),
        (false, true) => format!("a take-over would start:\n{}", listing.trim_end()),
        (false, false) => format!("the cluster has taken over, and started:\n{}", listing.trim_end()),
    };
    Ok(output.write_text_or_json(text, json!({"dry_run": args.dry_run, "automations": report.rules}))?)
}
