//! `flotilla topic group`: the offsets of a topic's consumer groups.

use super::call::topics_call;
use crate::admin::TopicDescription;
use crate::groups::{GroupOffsets, unknown_group};
use crate::position::read_position_argument;
use crate::reset::OffsetReset;
use crate::routes::{group_path, topic_path};
use axum::http::Method;
use clap::{Args, Subcommand};
use client::Client;
use service_cli::Failure;
use service_cli::output::OutputFormat;
use service_cli::terminal::{format_table, print_note};
use service_recipes::to_json;

#[derive(Debug, Subcommand)]
pub(super) enum GroupCommand {
    /// List a topic's consumer groups with their lag
    #[command(after_long_help = "Example:\n  flotilla topic group list orders")]
    List {
        /// The topic's name
        topic: String,
    },
    /// Show a group's offset and lag in each partition
    #[command(after_long_help = "Example:\n  flotilla topic group show orders billing")]
    Show {
        /// The topic's name
        topic: String,
        /// The group's name
        group: String,
    },
    /// Move a group to another position; stop its consumers first
    #[command(after_long_help = "Examples:\n  flotilla topic group reset orders billing --to start\n  \
                                 flotilla topic group reset orders billing --to 0:42,1:7 --dry-run")]
    Reset {
        /// The topic's name
        topic: String,
        /// The group's name
        group: String,
        /// start, end, an offset, time:UNIX_MS or time:TIME for all partitions, or offsets for some, as in 0:42,1:7
        #[arg(long, value_name = "POSITION")]
        to: String,
        /// Only print the new offsets
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete groups' offsets in a topic
    #[command(after_long_help = "Example:\n  flotilla topic group delete orders billing")]
    Delete(DeleteGroupsArgs),
}

#[derive(Debug, Args)]
pub(super) struct DeleteGroupsArgs {
    /// The topic's name
    topic: String,
    /// The groups' names
    #[arg(value_name = "GROUP", required = true)]
    groups: Vec<String>,
}

pub(super) async fn run(client: &Client, command: GroupCommand, output: OutputFormat) -> Result<(), Failure> {
    match command {
        GroupCommand::List { topic } => list(client, &topic, output).await,
        GroupCommand::Show { topic, group } => {
            let offsets: GroupOffsets =
                topics_call(Method::GET, &group_path(&topic, &group)).fetch(client).await?;
            if offsets.offsets.is_empty() {
                return Err(Failure::Missing(unknown_group(&group).detail));
            }
            print_offsets(offsets, output)
        }
        GroupCommand::Reset { topic, group, to, dry_run } => {
            let to = read_position_argument(&to)?.to_string();
            let reset = to_json(&OffsetReset { to, dry_run, topic_id: None });
            let path = format!("{}/reset", group_path(&topic, &group));
            let answer = topics_call(Method::POST, &path).with_body(reset).send(client).await?;
            print_offsets(serde_json::from_value(answer).map_err(Failure::from_error)?, output)
        }
        GroupCommand::Delete(DeleteGroupsArgs { topic, groups }) => {
            for group in groups {
                topics_call(Method::DELETE, &group_path(&topic, &group)).send(client).await?;
            }
            Ok(())
        }
    }
}

/// A table with a row for each group and partition.
pub(super) fn format_offsets(groups: &[GroupOffsets]) -> String {
    let rows = groups.iter().flat_map(|group| {
        group.offsets.iter().map(|at| {
            vec![group.group.clone(), at.partition.to_string(), at.offset.to_string(), at.lag.to_string()]
        })
    });
    format_table(&["GROUP", "PARTITION", "OFFSET", "LAG"], rows)
}

async fn list(client: &Client, topic: &str, output: OutputFormat) -> Result<(), Failure> {
    let description: TopicDescription = topics_call(Method::GET, &topic_path(topic)).fetch(client).await?;
    let details = description.details.unwrap_or_default();
    if details.has_more_groups {
        print_note("further groups are not shown");
    }
    output.print_table(&["GROUP", "PARTITIONS", "LAG"], &details.groups, |group| {
        vec![group.group.clone(), group.offsets.len().to_string(), group.lag.to_string()]
    })
}

fn print_offsets(group: GroupOffsets, output: OutputFormat) -> Result<(), Failure> {
    let groups = [group];
    output.print_items(&groups, || format_offsets(&groups))
}
