//! `flotilla pub` and `flotilla sub`: topics on the command line.

use clap::Args;
use client::MessageOrLoss;
use common::text::TextLines;
use service_cli::output::{escape_field, write_bytes, write_stderr};
use service_cli::{Failure, NodesFlag};
use std::io::stdin;

/// Far above what a node accepts.
const LINE_BYTES_MAX: usize = 16 << 20;

/// Publish a message to a topic, or one message per line of standard input.
#[derive(Debug, Args)]
pub(super) struct PubArgs {
    /// The topic, such as orders.new, or one of its partitions: orders/2
    topic: String,
    /// The message [default: each line of the standard input]
    message: Option<String>,
    #[command(flatten)]
    nodes: NodesFlag,
}

/// Print the messages of a topic, one per line.
#[derive(Debug, Args)]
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
    #[command(flatten)]
    nodes: NodesFlag,
}

pub(super) async fn publish(args: PubArgs) -> Result<(), Failure> {
    let client = args.nodes.connect().await?;
    if let Some(message) = args.message {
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
    let client = args.nodes.connect().await?;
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
        write_bytes(&[&escape_field(&message.payload)[..], b"\n"].concat())?;
        if message.number.is_some() && (args.name.is_some() || args.group.is_some()) {
            subscription.done(&message).await?;
        }
        left -= 1;
    }
    Ok(())
}
