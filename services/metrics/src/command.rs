//! `flotilla metrics`. Its subcommands use only the routes of `/v1/metrics`, so they have exactly the permissions of their token.

mod alert;
mod alertmanager;
mod import;
mod label;
mod query;
mod rule_file;
mod silence;
mod target;

use alertmanager::AlertmanagerCommand;
use clap::{Args, Subcommand};
use client::Client;
use rule_file::RuleFileCommand;
use service_cli::arguments::parse_timeout;
use service_cli::nodes::REQUEST_TIMEOUT;
use service_cli::output::OutputFormat;
use service_cli::terminal::print_note;
use service_cli::{CliCommand, CommandHelpGroup, Failure, NodesFlag, RouteCall};
use service_segments::ClusterSenders;
use silence::SilenceCommand;
use std::time::Duration;

const LATE_CHANGE: &str = "no answer within --timeout; the request may have taken effect";

pub(crate) fn commands() -> Vec<CliCommand> {
    let summary = "Query metrics, and manage alert rules and scrape targets";
    vec![CliCommand::new("metrics", CommandHelpGroup::Services, summary, run)]
}

/// Query the stored metrics, and manage alert rules and scrape targets.
#[derive(Args)]
struct MetricsArgs {
    #[command(flatten)]
    nodes: NodesFlag,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    output: OutputFormat,
    /// Short for --output json
    #[arg(long, global = true)]
    json: bool,
    /// How long to wait for the cluster: 500ms, 2s, 1m; at most 1m [default: 30s, and 1m for a query]
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    #[command(subcommand)]
    command: MetricsCommand,
}

#[derive(Subcommand)]
enum MetricsCommand {
    /// Evaluate a PromQL expression; times are in UTC
    #[command(after_long_help = "Examples:
  flotilla metrics query up
  flotilla metrics query 'sum(rate(flotilla_http_requests_total[5m]))' --since 1h")]
    Query(query::QueryArgs),
    /// Manage alert rules
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    /// Hold back the notifications of some alerts for a time
    #[command(subcommand)]
    Silence(SilenceCommand),
    /// Manage the Alertmanagers that get all alerts
    #[command(subcommand)]
    Alertmanager(AlertmanagerCommand),
    /// Apply Prometheus' or Loki's rule files, or a prometheus.yml, and name what cannot be applied
    ///
    /// Repeat it after the files have changed. What has left a file, a folder or a prometheus.yml is deleted, and a rule keeps its
    /// alerts while it keeps its group, name and labels.
    #[command(after_long_help = "Examples:
  flotilla metrics import /etc/prometheus/prometheus.yml --dry-run
  flotilla metrics import rules --root . --alertmanager http://127.0.0.1:9093")]
    Import(Box<import::ImportArgs>),
    /// Manage the imported rule files
    #[command(subcommand)]
    RuleFile(RuleFileCommand),
    /// Manage the addresses that the cluster scrapes
    #[command(subcommand)]
    Target(target::TargetCommand),
    /// Show how many samples of each sender were stored and dropped since the nodes started
    #[command(after_long_help = "Example:
  flotilla metrics senders")]
    Senders,
}

async fn run(MetricsArgs { nodes, output, json, timeout, command }: MetricsArgs) -> Result<(), Failure> {
    let client = nodes.connect_with_timeout(timeout.unwrap_or(REQUEST_TIMEOUT)).await?;
    let late = match &command {
        MetricsCommand::Alert(command) if command.is_change() => Failure::Unknown(LATE_CHANGE.to_owned()),
        MetricsCommand::Target(command) if command.is_change() => Failure::Unknown(LATE_CHANGE.to_owned()),
        MetricsCommand::Import(args) if !args.dry_run => {
            Failure::Unknown(format!("not done within --timeout; {}", import::UNFINISHED))
        }
        MetricsCommand::Silence(SilenceCommand::Create(_) | SilenceCommand::Delete { .. })
        | MetricsCommand::Alertmanager(
            AlertmanagerCommand::Create { .. } | AlertmanagerCommand::Delete { .. },
        )
        | MetricsCommand::RuleFile(RuleFileCommand::Delete { .. }) => {
            Failure::Unknown(LATE_CHANGE.to_owned())
        }
        _ => Failure::from_error("no answer within --timeout"),
    };
    let running = execute(&client, &nodes, command, if json { OutputFormat::Json } else { output });
    tokio::time::timeout(timeout.unwrap_or(Duration::MAX), running).await.unwrap_or(Err(late))
}

async fn execute(
    client: &Client,
    nodes: &NodesFlag,
    command: MetricsCommand,
    output: OutputFormat,
) -> Result<(), Failure> {
    match command {
        MetricsCommand::Query(args) => query::run(client, nodes, args, output).await,
        MetricsCommand::Alert(command) => alert::run(client, command, output).await,
        MetricsCommand::Target(command) => target::run(client, command, output).await,
        MetricsCommand::Silence(command) => silence::run(client, command, output).await,
        MetricsCommand::Alertmanager(command) => alertmanager::run(client, command, output).await,
        MetricsCommand::Import(args) => import::run(client, *args, output).await,
        MetricsCommand::RuleFile(command) => rule_file::run(client, command, output).await,
        MetricsCommand::Senders => list_senders(client, output).await,
    }
}

async fn list_senders(client: &Client, output: OutputFormat) -> Result<(), Failure> {
    let ClusterSenders { senders, silent_nodes } =
        RouteCall::get("/v1/metrics/senders").fetch(client).await?;
    for node in silent_nodes {
        print_note(&format!("warning: n{node} did not answer, so its counts are missing"));
    }
    output.print_table(&["SENDER", "ACCEPTED", "DROPPED", "REASONS"], &senders, |report| {
        let (dropped, reasons) = report.summarize_drops();
        vec![report.sender.clone(), report.accepted.to_string(), dropped.to_string(), reasons]
    })
}

#[cfg(test)]
mod tests {
    /// The command's definition passes clap's checks.
    #[test]
    fn definition_is_well_formed() {
        super::commands().into_iter().for_each(|command| command.definition.debug_assert());
    }
}
