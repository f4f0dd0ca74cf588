//! `flotilla metrics rule-file`.

use super::api::{change, get_json};
use crate::alerts::RuleFileList;
use axum::http::Method;
use clap::Subcommand;
use client::Client;
use serde_json::Value;
use service_cli::Failure;
use service_cli::output::{OutputFormat, write_line};
use service_cli::terminal::{format_table, print_text};
use service_host::html::url_encode;
use service_recipes::to_json;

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
    let path = |name: &str| format!("/rule-files/{}", url_encode(name));
    match command {
        RuleFileCommand::List => list(client, output).await,
        RuleFileCommand::Show { name } => {
            let RuleFileList { files } = get_json(client, "/rule-files").await?;
            if !files.iter().any(|file| file.name == name) {
                return Err(Failure::Missing(format!("no such rule file: {name}")));
            }
            let file: Value = get_json(client, &path(&name)).await?;
            Ok(output.write_text_or_json(format!("{file:#}"), file)?)
        }
        RuleFileCommand::Delete { name } => {
            let if_unknown = "`flotilla metrics rule-file list` shows whether the change took effect";
            change(client, (Method::DELETE, &path(&name)), String::new(), if_unknown).await.map(drop)
        }
    }
}

async fn list(client: &Client, output: OutputFormat) -> Result<(), Failure> {
    let RuleFileList { files } = get_json(client, "/rule-files").await?;
    if output == OutputFormat::Json {
        return Ok(files.iter().try_for_each(|file| write_line(&to_json(file)))?);
    }
    let rows = files.into_iter().map(|file| {
        let receivers = Vec::from_iter(file.webhook.into_iter().chain(file.topic)).join(" ");
        vec![file.name, file.groups.len().to_string(), file.rules.to_string(), receivers]
    });
    print_text(&format_table(&["FILE", "GROUPS", "RULES", "NOTIFIES"], rows))
}
