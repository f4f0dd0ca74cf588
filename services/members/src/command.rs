//! `flotilla members`. It only reads: heartbeats add a member, and their absence removes it.

use crate::record::HeartbeatMemberRecord;
use clap::{Args, Subcommand};
use serde_json::json;
use service_cli::arguments::parse_timeout;
use service_cli::output::{OutputFormat, write_line};
use service_cli::terminal::{format_duration_ms, format_table, print_text};
use service_cli::{Failure, NodesFlag};
use std::collections::BTreeMap;
use std::time::Duration;

/// List the programs that send heartbeats. These are not the cluster's nodes.
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    action: MembersAction,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    output: OutputFormat,
    /// Timeout for one request, including retries
    #[arg(long, global = true, value_name = "TIME", default_value = "10s", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    nodes: NodesFlag,
}

#[derive(Debug, Subcommand)]
enum MembersAction {
    /// List the members that are alive
    #[command(after_long_help = "Example:\n  flotilla members list")]
    List,
    /// Show one member, or exit with 3 if it is not alive
    #[command(after_long_help = "Example:\n  flotilla members show backup")]
    Show {
        /// The id in its heartbeats
        id: String,
    },
}

pub(crate) async fn run_members_command(args: MembersArgs) -> Result<(), Failure> {
    let body = args.nodes.connect_with_timeout(args.timeout).await?.get_from_any_node("/v1/members").await?;
    let mut members: BTreeMap<String, HeartbeatMemberRecord> =
        serde_json::from_slice(&body).map_err(Failure::from_error)?;
    if let MembersAction::Show { id } = args.action {
        let member = members
            .remove_entry(&id)
            .ok_or_else(|| Failure::Missing(format!("member {id} sends no heartbeats")))?;
        members = [member].into();
    }
    if args.output == OutputFormat::Text {
        let header = ["MEMBER", "UPTIME", "HEARTBEATS", "LOST", "JITTER", "TTL", "NODE"];
        return print_text(&format_table(&header, members.into_iter().map(table_row)));
    }
    for (id, member) in members {
        let mut line = json!(member);
        line["id"] = id.into();
        write_line(&line.to_string())?;
    }
    Ok(())
}

fn table_row((id, HeartbeatMemberRecord { node, heard }): (String, HeartbeatMemberRecord)) -> Vec<String> {
    vec![
        id,
        format_duration_ms(heard.for_ms),
        heard.received.to_string(),
        heard.lost.to_string(),
        format!("{:.1} ms", heard.jitter_ms),
        format_duration_ms(heard.ttl_ms),
        format!("n{node}"),
    ]
}
