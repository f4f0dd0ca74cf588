//! `flotilla topic`: its arguments, and the subcommands that manage topics. All use only the routes of `/v1/topics`, so they
//! have exactly the permissions of their token.

mod api;
mod consume;
mod produce;

use crate::admin::{TopicChange, TopicDescription, TopicList};
use api::{change, get_json, group_path, topic_path};
use axum::http::Method;
use clap::{Args, Subcommand};
use client::Client;
use service_cli::output::{OutputFormat, write_line};
use service_cli::terminal::{format_bytes, format_table, print_note, print_text};
use service_cli::{CliCommand, CommandHelpGroup, Failure, NodesFlag};
use service_host::html::url_encode;
use service_recipes::to_json;
use std::collections::BTreeMap;

const EXIT_CODES: &str =
    "Exit codes: 0 done, 1 failed, 2 wrong command line, 5 a write may have taken effect.";

pub(crate) fn commands() -> Vec<CliCommand> {
    vec![CliCommand::new(
        "topic",
        CommandHelpGroup::Services,
        "Manage, write and read partitioned topics",
        run,
    )]
}

/// Manage, write and read the topics of the partitioned log, which Kafka clients also use.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
struct TopicArgs {
    #[command(flatten)]
    nodes: NodesFlag,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    output: OutputFormat,
    #[command(subcommand)]
    command: TopicCommand,
}

#[derive(Debug, Subcommand)]
enum TopicCommand {
    /// Create a topic; an identical one may exist
    Create {
        /// The topic's name: letters, digits, dots, underscores and dashes
        topic: String,
        /// The number of partitions; 1 to 500
        #[arg(long, value_name = "N", default_value_t = 1)]
        partitions: u32,
        /// Kafka's topic settings, such as retention.ms=3600000 or cleanup.policy=compact
        #[arg(value_name = "SETTING=VALUE", value_parser = parse_setting)]
        settings: Vec<(String, String)>,
    },
    /// List the topics
    Ls,
    /// Show a topic's partitions, and the lag of its consumer groups
    Describe {
        /// The topic's name
        topic: String,
    },
    /// Show a topic's settings, change them, or add partitions
    Config {
        /// The topic's name
        topic: String,
        /// The settings to change
        #[arg(value_name = "SETTING=VALUE", value_parser = parse_setting)]
        settings: Vec<(String, String)>,
        /// Restore this setting's default; may be repeated
        #[arg(long, value_name = "SETTING")]
        reset: Vec<String>,
        /// Add partitions up to this number; keys then select other partitions than before
        #[arg(long, value_name = "N")]
        partitions: Option<u32>,
    },
    /// Delete a topic and its records
    Rm {
        /// The topic's name
        topic: String,
        /// Delete it even if it holds records
        #[arg(long)]
        yes: bool,
    },
    /// Delete consumer groups' offsets in a topic
    RmGroup {
        /// The topic's name
        topic: String,
        /// The groups' names
        #[arg(value_name = "GROUP", required = true)]
        groups: Vec<String>,
    },
    /// Append a record, or one record per line of standard input
    Produce(produce::ProduceArgs),
    /// Print the values of a topic's records, one per line
    Consume(consume::ConsumeArgs),
}

async fn run(TopicArgs { nodes, output, command }: TopicArgs) -> Result<(), Failure> {
    let client = &nodes.connect().await?;
    match command {
        TopicCommand::Create { topic, partitions, settings } => {
            let config: Vec<_> =
                settings.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            Ok(client.create_topic(&topic, partitions, &config).await.map(drop)?)
        }
        TopicCommand::Ls => list(client, output).await,
        TopicCommand::Describe { topic } => describe(client, &topic, output).await,
        TopicCommand::Config { topic, settings, reset, partitions } => {
            if let Some((name, _)) = settings.iter().find(|(name, _)| reset.contains(name)) {
                return Err(Failure::Usage(format!("a setting cannot be both changed and reset: {name}")));
            }
            let changed = settings.into_iter().map(|(name, value)| (name, Some(value)));
            let config: BTreeMap<_, _> = changed.chain(reset.into_iter().map(|name| (name, None))).collect();
            if config.is_empty() && partitions.is_none() {
                return show_config(client, &topic, output).await;
            }
            change(client, Method::PATCH, &topic_path(&topic), to_json(&TopicChange { partitions, config }))
                .await
        }
        TopicCommand::Rm { topic, yes } => {
            let partitions = client.describe_topic(&topic).await?.partitions;
            if !yes && partitions.iter().any(|partition| partition.start_offset < partition.end_offset) {
                return Err(Failure::from_error(format!(
                    "the topic {topic} holds records; --yes deletes them"
                )));
            }
            change(client, Method::DELETE, &topic_path(&topic), String::new()).await
        }
        TopicCommand::RmGroup { topic, groups } => {
            for group in groups {
                change(client, Method::DELETE, &group_path(&topic, &group), String::new()).await?;
            }
            Ok(())
        }
        TopicCommand::Produce(args) => produce::produce(client, args, output).await,
        TopicCommand::Consume(args) => consume::consume(client, args, output).await,
    }
}

async fn list(client: &Client, output: OutputFormat) -> Result<(), Failure> {
    let (mut topics, mut after) = (Vec::new(), Some(String::new()));
    while let Some(name) = after {
        let page: TopicList = get_json(client, &format!("?after={}", url_encode(&name))).await?;
        topics.extend(page.topics);
        after = page.next;
    }
    if output == OutputFormat::Json {
        return Ok(topics.iter().try_for_each(|topic| write_line(&to_json(topic)))?);
    }
    let rows = topics.into_iter().map(|topic| {
        let settings: Vec<_> = topic.config.iter().map(|(name, value)| format!("{name}={value}")).collect();
        vec![topic.name, topic.partition_count.to_string(), settings.join(" ")]
    });
    print_text(&format_table(&["TOPIC", "PARTITIONS", "SETTINGS"], rows))
}

async fn describe(client: &Client, name: &str, output: OutputFormat) -> Result<(), Failure> {
    let topic: TopicDescription = get_json(client, &topic_path(name)).await?;
    if output == OutputFormat::Json {
        return Ok(write_line(&to_json(&topic))?);
    }
    let rows = topic.partitions.iter().enumerate().map(|(index, partition)| {
        let (start, end) = (partition.start_offset.to_string(), partition.end_offset.to_string());
        vec![index.to_string(), start, end, format_bytes(partition.bytes)]
    });
    print_text(&format_table(&["PARTITION", "START", "END", "SIZE"], rows))?;
    let details = topic.details.unwrap_or_default();
    let rows = details.groups.iter().flat_map(|group| {
        let offsets = group.offsets.iter();
        offsets.map(|at| {
            vec![group.group.clone(), at.partition.to_string(), at.offset.to_string(), at.lag.to_string()]
        })
    });
    if !details.groups.is_empty() {
        print_text(&format!("\n{}", format_table(&["GROUP", "PARTITION", "OFFSET", "LAG"], rows)))?;
    }
    if details.has_more_groups {
        print_note("further groups are not shown");
    }
    if details.has_undelivered {
        let (space, prefix) = (client::log::SPACE, client::log::undelivered_prefix(name));
        print_note(&format!(
            "warning: the topic refused records of a transaction; they are in the space {space} under {prefix}"
        ));
    }
    Ok(())
}

async fn show_config(client: &Client, name: &str, output: OutputFormat) -> Result<(), Failure> {
    let topic: TopicDescription = get_json(client, &topic_path(name)).await?;
    let mut settings = topic.details.unwrap_or_default().defaults;
    settings.extend(topic.config.clone());
    if output == OutputFormat::Json {
        return Ok(write_line(&to_json(&settings))?);
    }
    let rows = settings.into_iter().map(|(name, value)| {
        let source = if topic.config.contains_key(&name) { "topic" } else { "default" };
        vec![name, value, source.to_owned()]
    });
    print_text(&format_table(&["SETTING", "VALUE", "SOURCE"], rows))
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected SETTING=VALUE, such as retention.ms=3600000")?;
    Ok((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    /// The command's definition passes clap's checks.
    #[test]
    fn definition_is_well_formed() {
        super::commands().into_iter().for_each(|command| command.definition.debug_assert());
    }
}
