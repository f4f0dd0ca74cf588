//! The service's commands, and `flotilla pubsub` itself. Its changes go through the service's routes, so it needs their permission.

mod messages;

use crate::overview::{Overview, TopicSummary};
use crate::setting::{Setting, check};
use client::Client;
use jiff::SignedDuration;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use service_cli::{CliCommand, Group};
use service_host::{Command, Failure, deepest};
use std::time::Duration;

const ABOUT: &str =
    "List and configure persistent topics\n\n`TOPIC` shows one; `keep TOPIC` makes a topic persistent.";

/// How long the command waits for the answer to a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn all() -> Vec<CliCommand> {
    vec![
        CliCommand::new("pub", Group::Services, "Publish messages on a topic", messages::publish),
        CliCommand::new("sub", Group::Services, "Print a topic's messages", messages::subscribe),
        command().into_cli("pubsub"),
    ]
}

pub(crate) fn command() -> Command {
    Command::new(ABOUT, run).option(
        "ack-timeout",
        "TIME",
        "With `keep`: how long a group member may hold a message unacknowledged, as 5m; default 30s",
    )
}

async fn run(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let ack_timeout = words.iter().rev().find_map(|word| word.strip_prefix("--ack-timeout="));
    let words = words.iter().map(String::as_str).filter(|word| !word.starts_with("--ack-timeout="));
    let overview = Overview::fetch(&client).await?;
    match (words.collect::<Vec<_>>().as_slice(), ack_timeout) {
        ([], None) => {
            let is_empty = |name: &String| overview.kept.iter().all(|kept| kept.topic != *name);
            let empty = overview.settings.iter().filter(|(name, _)| is_empty(name));
            Ok(overview
                .kept
                .iter()
                .map(summary)
                .chain(empty.map(|(name, setting)| describe(name, setting)))
                .collect())
        }
        (["keep", topic], _) => {
            check(topic, true)?;
            let mut setting =
                overview.setting_of(topic).map(|(_, setting)| setting.clone()).unwrap_or_default();
            setting.ack_timeout_ms = ack_timeout.map(parse_ms).transpose()?.or(setting.ack_timeout_ms);
            put(&client, topic, &setting).await?;
            Ok(describe(topic, &setting))
        }
        ([topic] | ["show", topic], None) => {
            let kept = overview.kept.iter().find(|kept| kept.topic == *topic).map(summary);
            match (kept, overview.setting_of(topic)) {
                (kept, Some((name, setting))) => Ok(kept.unwrap_or_default() + &describe(name, setting)),
                (Some(kept), None) => Ok(kept + "the topic is live: it has no setting\n"),
                (None, None) => {
                    Err(format!("{topic} is not kept; `flotilla pubsub` lists the topics that are").into())
                }
            }
        }
        _ => Err("expected no argument, TOPIC, or keep TOPIC [--ack-timeout TIME]".into()),
    }
}

fn summary(TopicSummary { topic, messages, bytes }: &TopicSummary) -> String {
    let bytes = bytes.map_or_else(String::new, |bytes| format!("  {bytes} bytes"));
    format!("{topic}  {messages} messages{bytes}\n")
}

fn describe(name: &str, setting: &Setting) -> String {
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

/// Stores a setting through the first node that runs the service.
async fn put(client: &Client, topic: &str, setting: &Setting) -> Result<(), Failure> {
    let path = format!("/v1/pubsub/settings/{}", utf8_percent_encode(topic, NON_ALPHANUMERIC));
    let mut last = Failure::from("no node is known");
    for node in client.cluster().await?.nodes {
        if let Err(error) = client.look(&node.http, "/v1/pubsub").await {
            last = error.into();
            continue;
        }
        let (credentials, body) = (client.credentials(), serde_json::to_vec(setting)?);
        let request =
            credentials.http().timeout(CHANGE_TIMEOUT).build()?.put(credentials.url(&node.http, &path));
        let response = request.header("content-type", "application/json").body(body).send().await;
        let response = response.map_err(|error| {
            format!("{} did not answer: {}; run the command again", node.http, deepest(&error))
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let body = response.text().await?;
        let problem = serde_json::from_str::<Value>(&body).unwrap_or_default();
        return Err(format!(
            "{} answered {status}: {}",
            node.http,
            problem["detail"].as_str().unwrap_or(&body)
        )
        .into());
    }
    Err(last)
}
