//! `flotilla pub` and `flotilla sub`: topics on the command line.

use crate::arguments::nodes_help;
use crate::kv;
use crate::kv::Failure;
use crate::output::{field, write_bytes, write_stderr};
use clap::Args;
use client::{Client, Delivery};
use std::io::{BufRead, stdin};
use std::time::Duration;

/// How long one question to the cluster may take.
const CALL_TIME: Duration = Duration::from_secs(30);

/// Publish a message on a topic, or each line of the standard input.
#[derive(Debug, Args)]
pub(crate) struct PubArgs {
    /// The topic, as orders.new
    topic: String,
    /// What is said; without it, each line of the standard input is
    message: Option<String>,
    #[arg(long, value_name = "URL,URL", help = nodes_help())]
    pub(crate) nodes: Option<String>,
}

/// Print what is published on a topic, a line for each message.
#[derive(Debug, Args)]
pub(crate) struct SubArgs {
    /// The topic, or a pattern: orders.*, orders.>
    topic: String,
    /// Share the messages with all of this group
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// The most unacknowledged messages that this member of the group holds; 1 to 256, default 8
    #[arg(long, value_name = "COUNT", requires = "group")]
    prefetch: Option<u16>,
    /// Go on where this name was, on a topic that is kept: what was printed is done
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Begin at this number of a topic that is kept
    #[arg(long, value_name = "NUMBER")]
    from: Option<u64>,
    /// End after so many messages
    #[arg(long, value_name = "COUNT")]
    count: Option<u64>,
    #[arg(long, value_name = "URL,URL", help = nodes_help())]
    pub(crate) nodes: Option<String>,
}

pub(crate) async fn publish(args: PubArgs) -> Result<(), Failure> {
    let client = kv::connect(args.nodes.as_deref(), CALL_TIME).await?;
    match args.message {
        Some(message) => say(&client, &args.topic, message.as_bytes()).await,
        None => {
            for line in stdin().lock().lines() {
                let line = line
                    .map_err(|error| Failure::Failed(format!("cannot read the standard input: {error}")))?;
                say(&client, &args.topic, line.as_bytes()).await?;
            }
            Ok(())
        }
    }
}

async fn say(client: &Client, topic: &str, message: &[u8]) -> Result<(), Failure> {
    client.publish(topic, message, None).await?;
    Ok(())
}

pub(crate) async fn subscribe(args: SubArgs) -> Result<(), Failure> {
    let client = kv::connect(args.nodes.as_deref(), CALL_TIME).await?;
    let mut subscription = client.subscribe(&args.topic);
    if let Some(group) = &args.group {
        subscription = subscription.group(group);
    }
    if let Some(count) = args.prefetch {
        subscription = subscription.prefetch(count);
    }
    if let Some(name) = &args.name {
        subscription = subscription.named(name);
    }
    if let Some(from) = args.from {
        subscription = subscription.from(from);
    }
    let mut left = args.count.unwrap_or(u64::MAX);
    while left > 0 {
        let message = match subscription.receive().await? {
            Delivery::Message(message) => message,
            Delivery::Lost(count) => {
                write_stderr(&format!("LOST {} {count}\n", args.topic))?;
                continue;
            }
            _ => continue,
        };
        write_bytes(&[&field(&message.payload)[..], b"\n"].concat())?;
        if message.number.is_some() && (args.name.is_some() || args.group.is_some()) {
            subscription.done(&message).await?;
        }
        left -= 1;
    }
    Ok(())
}
