//! `flotilla members`. It only reads: heartbeats add a member, and their absence removes it.

use crate::record::HeartbeatMemberRecord;
use clap::{Args, Subcommand};
use serde_json::json;
use service_cli::arguments::parse_timeout;
use service_cli::output::OutputFormat;
use service_cli::terminal::{format_duration_ms, format_table};
use service_cli::{Failure, NodesFlag, RouteCall};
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
    let client = args.nodes.connect_with_timeout(args.timeout).await?;
    let mut members: BTreeMap<String, HeartbeatMemberRecord> =
        RouteCall::get("/v1/members").on_decode_error(Failure::from_error).fetch(&client).await?;
    if let MembersAction::Show { id } = args.action {
        let member = members
            .remove_entry(&id)
            .ok_or_else(|| Failure::Missing(format!("member {id} sends no heartbeats")))?;
        members = [member].into();
    }
    let lines = members.iter().map(|(id, member)| {
        let mut line = json!(member);
        line["id"] = json!(id);
        line
    });
    let header = ["MEMBER", "UPTIME", "HEARTBEATS", "LOST", "JITTER", "TTL", "NODE"];
    args.output.print_items(lines, || format_table(&header, members.iter().map(table_row)))
}

fn table_row((id, HeartbeatMemberRecord { node, heard }): (&String, &HeartbeatMemberRecord)) -> Vec<String> {
    vec![
        id.clone(),
        format_duration_ms(heard.for_ms),
        heard.received.to_string(),
        heard.lost.to_string(),
        format!("{:.1} ms", heard.jitter_ms),
        format_duration_ms(heard.ttl_ms),
        format!("n{node}"),
    ]
}
