//! `flotilla metrics rule-file`.

use crate::alerts::RuleFileList;
use clap::Subcommand;
use client::Client;
use serde_json::Value;
use service_cli::output::OutputFormat;
use service_cli::{Failure, RouteCall};
use service_host::html::url_encode;

#[derive(Subcommand)]
pub(super) enum RuleFileCommand {
    /// List the imported rule files
    #[command(
        visible_alias = "ls",
        after_long_help = "Example:
  flotilla metrics rule-file list"
    )]
    List,
    /// Print a rule file as JSON
    #[command(after_long_help = "Example:
  flotilla metrics rule-file show rules/hosts.yml")]
    Show {
        /// The file's name, as `list` prints it
        name: String,
    },
    /// Delete a rule file and resolve its alerts
    #[command(after_long_help = "Example:
  flotilla metrics rule-file delete rules/hosts.yml")]
    Delete {
        /// The file's name, as `list` prints it
        name: String,
    },
}

pub(super) async fn run(
    client: &Client,
    command: RuleFileCommand,
    output: OutputFormat,
) -> Result<(), Failure> {
    let path = |name: &str| format!("/v1/metrics/rule-files/{}", url_encode(name));
    match command {
        RuleFileCommand::List => list(client, output).await,
        RuleFileCommand::Show { name } => {
            let RuleFileList { files } = RouteCall::get("/v1/metrics/rule-files").fetch(client).await?;
            if !files.iter().any(|file| file.name == name) {
                return Err(Failure::Missing(format!("no such rule file: {name}")));
            }
            let file: Value = RouteCall::get(path(&name)).fetch(client).await?;
            Ok(output.write_text_or_json(format!("{file:#}"), file)?)
        }
        RuleFileCommand::Delete { name } => {
            let if_unknown = "`flotilla metrics rule-file list` shows whether the change took effect";
            RouteCall::delete(path(&name)).if_unknown(if_unknown).send(client).await.map(drop)
        }
    }
}

async fn list(client: &Client, output: OutputFormat) -> Result<(), Failure> {
    let RuleFileList { files } = RouteCall::get("/v1/metrics/rule-files").fetch(client).await?;
    output.print_table(&["FILE", "GROUPS", "RULES", "NOTIFIES"], &files, |file| {
        let receivers = Vec::from_iter(file.webhook.iter().chain(&file.topic).map(String::as_str)).join(" ");
        vec![file.name.clone(), file.groups.len().to_string(), file.rules.to_string(), receivers]
    })
}
