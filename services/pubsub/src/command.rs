//! The service's commands, and `flotilla pubsub` itself. Its changes go through the service's routes, so it needs their permission.

mod messages;

use crate::overview::{TopicSummary, TopicsOverview};
use crate::setting::{TopicRetentionSetting, validate_topic_name};
use axum::http::Method;
use client::Client;
use jiff::SignedDuration;
use service_cli::{CliCommand, CommandHelpGroup};
use service_host::html::url_encode;
use service_host::{Command, Failure, send_change};

const ABOUT: &str =
    "List and configure persistent topics\n\n`TOPIC` shows one; `keep TOPIC` makes a topic persistent.";

pub(crate) fn cli_commands() -> Vec<CliCommand> {
    vec![
        CliCommand::new("pub", CommandHelpGroup::Services, "Publish messages on a topic", messages::publish),
        CliCommand::new("sub", CommandHelpGroup::Services, "Print a topic's messages", messages::subscribe),
        pubsub_command().into_cli("pubsub"),
    ]
}

pub(crate) fn pubsub_command() -> Command {
    Command::new(ABOUT, run).option(
        "ack-timeout",
        "TIME",
        "With `keep`: how long a group member may hold a message unacknowledged, as 5m; default 30s",
    )
}

async fn run(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let ack_timeout = words.iter().rev().find_map(|word| word.strip_prefix("--ack-timeout="));
    let words = words.iter().map(String::as_str).filter(|word| !word.starts_with("--ack-timeout="));
    let overview = TopicsOverview::fetch(&client).await?;
    match (words.collect::<Vec<_>>().as_slice(), ack_timeout) {
        ([], None) => {
            let is_empty = |name: &String| overview.kept.iter().all(|kept| kept.topic != *name);
            let empty = overview.settings.iter().filter(|(name, _)| is_empty(name));
            Ok(overview
                .kept
                .iter()
                .map(format_summary)
                .chain(empty.map(|(name, setting)| format_setting(name, setting)))
                .collect())
        }
        (["keep", topic], _) => {
            validate_topic_name(topic, true)?;
            let mut setting =
                overview.find_setting(topic).map(|(_, setting)| setting.clone()).unwrap_or_default();
            setting.ack_timeout_ms = ack_timeout.map(parse_ms).transpose()?.or(setting.ack_timeout_ms);
            let path = format!("/settings/{}", url_encode(topic));
            let route = (Method::PUT, "pubsub", path.as_str());
            send_change(&client, route, serde_json::to_vec(&setting)?, "run the command again").await?;
            Ok(format_setting(topic, &setting))
        }
        ([topic] | ["show", topic], None) => {
            let kept = overview.kept.iter().find(|kept| kept.topic == *topic);
            match (kept, overview.find_setting(topic)) {
                (kept, Some((name, setting))) => {
                    Ok(kept.map(format_summary).unwrap_or_default() + &format_setting(name, setting))
                }
                (Some(kept), None) if kept.partitions.is_some() => Ok(format_summary(kept)),
                (Some(kept), None) => Ok(format_summary(kept) + "the topic is live: it has no setting\n"),
                (None, None) => {
                    Err(format!("{topic} is not kept; `flotilla pubsub` lists the topics that are").into())
                }
            }
        }
        _ => Err("expected no argument, TOPIC, or keep TOPIC [--ack-timeout TIME]".into()),
    }
}

fn format_summary(TopicSummary { topic, messages, bytes, partitions }: &TopicSummary) -> String {
    let bytes = bytes.map_or_else(String::new, |bytes| format!("  {bytes} bytes"));
    let partitions = partitions.map_or_else(String::new, |count| format!("  partitions={count}"));
    format!("{topic}  {messages} messages{bytes}{partitions}\n")
}

fn format_setting(name: &str, setting: &TopicRetentionSetting) -> String {
    let fields = [
        ("count_max", setting.count_max),
        ("bytes_max", setting.bytes_max),
        ("age_ms_max", setting.age_ms_max),
        ("ack_timeout_ms", Some(setting.ack_timeout_ms())),
    ];
    let fields = fields.iter().filter_map(|(field, value)| Some(format!("  {field}={}", (*value)?)));
    format!("setting {name}{}\n", fields.collect::<String>())
}

fn parse_ms(time: &str) -> Result<u64, String> {
    let duration = time.parse().map(SignedDuration::from_secs).or_else(|_| time.parse());
    let ms = duration.ok().and_then(|duration| u64::try_from(duration.as_millis()).ok());
    ms.ok_or_else(|| format!("--ack-timeout takes a time such as 90s, 5m or 1h: {time}"))
}
