//! `flotilla metrics alertmanager`.

use clap::Subcommand;
use client::Client;
use service_cli::output::OutputFormat;
use service_cli::terminal::{format_lines, print_note};
use service_cli::{Failure, RouteCall};
use service_metrics_alerts::{AlertList, AlertingConfig, Alertmanager};
use service_recipes::to_json;

#[derive(Subcommand)]
pub(super) enum AlertmanagerCommand {
    /// List the Alertmanagers that get all alerts, and their problems
    #[command(
        visible_alias = "ls",
        after_long_help = "Example:
  flotilla metrics alertmanager list"
    )]
    List,
    /// Send all alerts to this Alertmanager too
    #[command(after_long_help = "Example:
  flotilla metrics alertmanager create http://127.0.0.1:9093")]
    Create {
        /// Its URL without /api/v2/alerts, which may hold USER:PASSWORD@
        url: String,
    },
    /// Stop sending alerts to an Alertmanager; those that it has lapse within minutes
    #[command(after_long_help = "Example:
  flotilla metrics alertmanager delete http://127.0.0.1:9093")]
    Delete {
        /// Its URL, with or without credentials
        url: String,
    },
}

pub(super) async fn run(
    client: &Client,
    command: AlertmanagerCommand,
    output: OutputFormat,
) -> Result<(), Failure> {
    let mut config: AlertingConfig = RouteCall::get("/v1/metrics/alerting").fetch(client).await?;
    let (url, is_deletion) = match command {
        AlertmanagerCommand::List => return list(client, &config, output).await,
        AlertmanagerCommand::Create { url } => (url, false),
        AlertmanagerCommand::Delete { url } => (url, true),
    };
    let (given, count) = (Alertmanager { url, ..Alertmanager::default() }, config.alertmanagers.len());
    config.alertmanagers.retain(|stored| stored.public_url() != given.public_url());
    if !is_deletion {
        config.alertmanagers.push(given);
    } else if config.alertmanagers.len() == count {
        return Err(Failure::Missing(format!("no such Alertmanager: {}", given.public_url())));
    }
    let if_unknown = "`flotilla metrics alertmanager list` shows whether the change took effect";
    RouteCall::put("/v1/metrics/alerting", to_json(&config))
        .if_unknown(if_unknown)
        .send(client)
        .await
        .map(drop)
}

async fn list(client: &Client, config: &AlertingConfig, output: OutputFormat) -> Result<(), Failure> {
    let AlertList { alertmanager_problems, .. } = RouteCall::get("/v1/metrics/alerts").fetch(client).await?;
    alertmanager_problems.iter().for_each(|problem| print_note(&format!("warning: {problem}")));
    let urls = config.alertmanagers.iter().map(|alertmanager| alertmanager.url.clone());
    output.print_items(&config.alertmanagers, || format_lines(urls))
}
