//! `flotilla pub` and `flotilla sub`: topics on the command line.

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use client::{Message, MessageOrLoss};
use common::text::TextLines;
use serde_json::json;
use service_cli::arguments::parse_timeout;
use service_cli::output::{OutputFormat, escape_field, write_bytes, write_line, write_stderr};
use service_cli::{Failure, NodesFlag, RouteCall};
use service_host::html::url_encode;
use std::io::stdin;
use std::time::Duration;

/// Far above what a node accepts.
const LINE_BYTES_MAX: usize = 16 << 20;

/// Publish a message to a topic, or one message per line of standard input.
#[derive(Debug, Args)]
#[command(after_long_help = "Example:\n  flotilla pub orders.new 'two tins of paint'")]
pub(super) struct PubArgs {
    /// The topic, such as orders.new, or one of its partitions: orders/2
    topic: String,
    /// The message [default: each line of the standard input]
    message: Option<String>,
    /// Also retain the message for later subscribers, in place of the previous one
    #[arg(long, requires = "message")]
    retain: bool,
    /// Timeout for one request, including retries
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    nodes: NodesFlag,
}

/// Print the messages of a topic, one per line.
#[derive(Debug, Args)]
#[command(
    after_long_help = "Examples:\n  flotilla sub 'orders.*'\n  flotilla sub bills --name clerk --from 1"
)]
pub(super) struct SubArgs {
    /// The topic, one partition (orders/2), or a pattern (orders.*, orders.>)
    topic: String,
    /// Share the messages among the members of this group
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Maximum unacknowledged messages for this group member; 1 to 256, default 8
    #[arg(long, value_name = "COUNT", requires = "group")]
    prefetch: Option<u16>,
    /// On a persistent topic, resume the subscription with this name; printed messages are acknowledged
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// On a persistent topic, start at this message number in each partition
    #[arg(long, value_name = "NUMBER")]
    from: Option<u64>,
    /// Exit after this many messages
    #[arg(long, value_name = "COUNT")]
    count: Option<u64>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
    /// Timeout for one request, including retries
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    nodes: NodesFlag,
}

pub(super) async fn publish(args: PubArgs) -> Result<(), Failure> {
    let client = args.nodes.connect_with_timeout(args.timeout).await?;
    if let Some(message) = args.message {
        if args.retain {
            let path = format!("/v1/pubsub/topics/{}?keep", url_encode(&args.topic));
            let call = RouteCall::post(path, message).if_unknown("the message may be published");
            return call.send(&client).await.map(drop);
        }
        return Ok(client.publish(&args.topic, message.as_bytes(), None).await.map(drop)?);
    }
    let failed = |error| {
        Failure::Failed(format!("cannot read the standard input: {error}; all earlier lines are published"))
    };
    let mut lines = TextLines::new(stdin(), LINE_BYTES_MAX).map_err(failed)?;
    while let Some(line) = lines.next_line().map_err(failed)? {
        if let Err(error) = client.publish(&args.topic, line.text().map_err(failed)?.as_bytes(), None).await {
            write_stderr(&format!("stopped at line {}; all earlier lines are published\n", line.number))?;
            return Err(error.into());
        }
    }
    Ok(())
}

pub(super) async fn subscribe(args: SubArgs) -> Result<(), Failure> {
    let client = args.nodes.connect_with_timeout(args.timeout).await?;
    let mut subscription = client.subscribe(&args.topic);
    if let Some(group) = &args.group {
        subscription = subscription.group(group);
    }
    if let Some(count) = args.prefetch {
        subscription = subscription.with_unacked_max(count);
    }
    if let Some(name) = &args.name {
        subscription = subscription.named(name);
    }
    if let Some(from) = args.from {
        subscription = subscription.from(from);
    }
    let mut left = args.count.unwrap_or(u64::MAX);
    while left > 0 {
        let message = match subscription.next_message_or_loss().await? {
            MessageOrLoss::Message(message) => message,
            MessageOrLoss::Lost(count) => {
                write_stderr(&format!("LOST {} {count}\n", args.topic))?;
                continue;
            }
            MessageOrLoss::Interrupted => {
                write_stderr(&format!(
                    "INTERRUPTED {}: reconnecting; live messages may be missing\n",
                    args.topic
                ))?;
                continue;
            }
            _ => continue,
        };
        match args.output {
            OutputFormat::Text => write_bytes(&[&escape_field(&message.payload)[..], b"\n"].concat())?,
            OutputFormat::Json => write_line(&format_json(&message))?,
        }
        if message.number.is_some() && (args.name.is_some() || args.group.is_some()) {
            subscription.done(&message).await?;
        }
        left -= 1;
    }
    Ok(())
}

/// As in the HTTP API, the payload is in `data`, or in `b64` if it is not UTF-8.
fn format_json(Message { topic, payload, reply, number, .. }: &Message) -> String {
    let (field, text) = match str::from_utf8(payload) {
        Ok(text) => ("data", text.to_owned()),
        Err(_) => ("b64", BASE64_STANDARD.encode(payload)),
    };
    json!({"topic": topic, "number": number, "reply": reply, field: text}).to_string()
}
