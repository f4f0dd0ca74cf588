//! `flotilla restore-point list`.

use crate::commands::admin::connector::command_context;
use crate::commands::backup::parent::terminate_with_parent;
use crate::commands::backup::storage::resolve_address;
use crate::commands::backup_error::into_failure;
use crate::commands::observer::TerminalObserver;
use flotilla_backup::{ListedPoint, fetch_point_folder, list_points};
use serde_json::json;
use service_cli::output::OutputFormat;
use service_cli::terminal::{format_bytes, format_table};
use service_cli::{Failure, NodesFlag};
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub(super) struct ListArgs {
    /// The folder of points, or s3://BUCKET/PATH; with it, the command needs no cluster [default: the schedule's]
    destination: Option<PathBuf>,
    /// Run as the child of a node, which ends the command by closing standard input
    #[arg(long, hide = true)]
    scheduled: bool,
    #[command(flatten)]
    nodes: NodesFlag,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
}

pub(super) async fn run(args: &ListArgs) -> Result<(), Failure> {
    if args.scheduled {
        terminate_with_parent()?;
    }
    let context = command_context(&args.nodes, TerminalObserver::default());
    let folder = match &args.destination {
        Some(folder) => folder.clone(),
        None => fetch_point_folder(&context, false).await.map_err(into_failure)?,
    };
    let points = list_points(&resolve_address(&folder)?, &*context.observer).map_err(into_failure)?;
    if points.is_empty() {
        tracing::warn!("{} holds no restore point", folder.display());
    }
    let text = format_table(&["TAKEN", "KIND", "STORED", "FOLDER", "STATE"], points.iter().map(point_row));
    Ok(args.output.write_text_or_json(text.trim_end(), json!({"points": points}))?)
}

fn point_row(point: &ListedPoint) -> Vec<String> {
    let state = point.problem.as_deref().unwrap_or(if point.is_complete { "complete" } else { "incomplete" });
    vec![
        point.taken.clone(),
        if point.is_full { "full" } else { "changes" }.to_owned(),
        format_bytes(point.stored_bytes),
        point.folder.display().to_string(),
        if point.is_pinned { format!("{state}, pinned") } else { state.to_owned() },
    ]
}
