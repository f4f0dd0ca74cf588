//! Persistent topics. One has a short retention. The other has a long one, a named subscriber that moves from node to node, and a
//! consumer group with a member at each node.

use super::expiring::{Expiring, run_unrenewed};
use crate::cluster::Port;
use crate::context::{Context, lock};
use crate::model::LIVENESS_TIMEOUT;
use crate::model::delivery::{self, ACK_TIMEOUT, Delivery, IN_FLIGHT_MAX, Publish, Publishes, Subscription};
use crate::protocol::{Connection, unexpected};
use crate::report::Report;
use futures_util::future::{join, join_all};
use serde_json::json;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{timeout, timeout_at};

const SHORT_TOPIC: &str = "recent";
const SHORT_RETENTION: Duration = Duration::from_secs(8);

const LONG_TOPIC: &str = "orders";
const LONG_RETENTION: Duration = Duration::from_secs(1_800);

/// How many messages wait when the group subscribes: more than one member may have in flight.
const BACKLOG: usize = IN_FLIGHT_MAX + 4;

/// The probability that a member never acknowledges a delivery, while the run has time for the redelivery.
const DROP_PROBABILITY: f64 = 0.05;

/// How a subscriber acknowledges.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Each message at once.
    Subscriber,
    /// After a random delay, and a few messages never.
    GroupMember,
}

/// The subscriptions of the named subscriber, or of all members of the group.
type Subscriptions = Mutex<Vec<Subscription>>;

struct RetainedMessages<'a>(&'a Context);

pub(super) async fn prepare(context: &Context) -> io::Result<()> {
    make_persistent(context, SHORT_TOPIC, SHORT_RETENTION).await?;
    make_persistent(context, LONG_TOPIC, LONG_RETENTION).await
}

pub(super) async fn run(context: &Context) -> Report {
    let reports = join(run_unrenewed(context, &RetainedMessages(context)), run_delivery(context)).await;
    Report::merge(<[Report; 2]>::from(reports))
}

/// Sets a topic's retention, and waits until every node knows it.
pub(super) async fn make_persistent(context: &Context, topic: &str, retention: Duration) -> io::Result<()> {
    let path = &format!("/v1/pubsub/settings/{topic}");
    context.retry_http("PUT", path, &json!({"age_ms_max": retention.as_millis() as u64}).to_string()).await?;
    for node in 0..context.node_count {
        context
            .retry(|_| async move { context.http(node, Port::Http, "GET", path, "").await?.success() })
            .await?;
    }
    Ok(())
}

/// Publishes a message and returns its number, which is 0 if the node did not persist it.
async fn publish(context: &Context, node: usize, topic: &str, payload: &str) -> io::Result<u64> {
    let published =
        context.http(node, Port::Http, "POST", &format!("/v1/pubsub/topics/{topic}"), payload).await?;
    Ok(published.json()?["number"].as_u64().unwrap_or(0))
}

/// Subscribes and waits for the confirmation.
pub(super) async fn subscribe(context: &Context, node: usize, arguments: &str) -> io::Result<Connection> {
    let mut connection = context.connect(node, Port::Pubsub).await?;
    connection.write_line(&format!("SUB {arguments}")).await?;
    match connection.read_line().await? {
        line if line == "OK" => Ok(connection),
        line => Err(unexpected(line)),
    }
}

impl Expiring for RetainedMessages<'_> {
    const SUBJECT: &'static str = "topic retention";
    const TTL: Duration = SHORT_RETENTION;

    async fn create(&self, node: usize, number: usize) -> io::Result<String> {
        publish(self.0, node, SHORT_TOPIC, &format!("message-{number}"))
            .await
            .map(|number| number.to_string())
    }

    async fn read(&self, node: usize, number: &str) -> io::Result<bool> {
        let mut connection = subscribe(self.0, node, &format!("{SHORT_TOPIC} FROM {number}")).await?;
        // A subscription to an empty topic reports a loss only with the next message.
        let line = match timeout(Duration::from_secs(1), connection.read_line()).await {
            Ok(line) => line?,
            Err(_) => {
                publish(self.0, node, SHORT_TOPIC, "filler").await?;
                connection.read_line().await?
            }
        };
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["MSG", _, first, _] => Ok(first.strip_prefix('#') == Some(number)),
            ["LOST", ..] => Ok(false),
            _ => Err(unexpected(line)),
        }
    }
}

async fn run_delivery(context: &Context) -> Report {
    let (named, group) = (Subscriptions::default(), Subscriptions::default());
    // The backlog delays all publishes for a while, so the first message of the other topic goes ahead.
    context.sleep_ms(1_000..=1_500).await;
    let node = context.pick_node();
    let backlog = join_all((0..BACKLOG).map(|index| publish_numbered(context, node, index))).await;
    let publish_and_settle = async {
        let mut publishes = Publishes::from_iter(backlog);
        while context.is_running() {
            publishes.extend([publish_numbered(context, context.pick_node(), publishes.len()).await]);
            context.sleep_ms(1_000..=2_500).await;
        }
        let is_pending =
            |subscriptions| !delivery::undelivered(&publishes, &lock::<Vec<_>>(subscriptions)).is_empty();
        let deadline = context.duration + ACK_TIMEOUT + LIVENESS_TIMEOUT;
        while (is_pending(&named) || is_pending(&group)) && context.now() < deadline {
            context.sleep_ms(200..=200).await;
        }
        publishes
    };
    let members = join_all((0..context.node_count).map(|node| run_member(context, node, &group)));
    let publishes = tokio::select! {
        biased;
        publishes = publish_and_settle => publishes,
        _ = join(run_subscriber(context, &named), members) => unreachable!("subscribers run until they are dropped"),
    };
    let named = Report::of("named subscriber", delivery::check_subscriber(&publishes, &lock(&named)));
    Report::merge([named, Report::of("consumer group", delivery::check_group(&publishes, &lock(&group)))])
}

async fn publish_numbered(context: &Context, node: usize, index: usize) -> (String, Publish) {
    let payload = format!("message-{index}");
    let (span, number) = context.call(node, publish(context, node, LONG_TOPIC, &payload)).await;
    (payload, Publish { sent: span.sent, number })
}

/// Subscribes for a few seconds at a time, at random nodes.
async fn run_subscriber(context: &Context, history: &Subscriptions) {
    let arguments = format!("{LONG_TOPIC} AS reader FROM 1");
    loop {
        let (node, length) = (context.pick_node(), Duration::from_millis(context.random(2_000..=6_000)));
        if let Ok(ended) =
            timeout(length, consume(context, node, &arguments, Role::Subscriber, history)).await
        {
            context.ok(node, ended);
            context.sleep_ms(100..=300).await;
        }
    }
}

/// Stays subscribed at one node, also while it is paused. The member has no name: a named one receives its own messages again when
/// it reconnects.
async fn run_member(context: &Context, node: usize, history: &Subscriptions) {
    let arguments = format!("{LONG_TOPIC} GROUP workers FROM 1");
    loop {
        context.ok(node, consume(context, node, &arguments, Role::GroupMember, history).await);
        context.sleep_ms(100..=300).await;
    }
}

/// Records and acknowledges the messages of one subscription until its connection fails.
async fn consume(
    context: &Context,
    node: usize,
    arguments: &str,
    role: Role,
    history: &Subscriptions,
) -> io::Result<()> {
    let opened = context.now();
    let mut connection = subscribe(context, node, arguments).await?;
    let own = {
        let mut subscriptions = lock(history);
        subscriptions.push(Subscription { opened, ..Subscription::default() });
        subscriptions.len() - 1
    };
    // Deliveries by their indexes: those to acknowledge at a time, and those whose acknowledgement awaits its reply.
    let (mut due, mut unconfirmed) = (BTreeSet::<(Duration, usize)>::new(), VecDeque::new());
    loop {
        while let Some(&(at, index)) = due.first().filter(|(at, _)| *at <= context.now()) {
            due.remove(&(at, index));
            unconfirmed.push_back(index);
            let number = {
                let delivery = &mut lock(history)[own].deliveries[index];
                delivery.ack_sent = Some(context.now());
                delivery.number
            };
            connection.write_line(&format!("ACK {LONG_TOPIC} {number}")).await?;
        }
        let wake_at = due.first().map_or(context.now() + LIVENESS_TIMEOUT, |(at, _)| *at);
        let Ok(line) = timeout_at(context.origin + wake_at, connection.read_line()).await else { continue };
        let (line, received) = (line?, context.now());
        let subscription = &mut lock(history)[own];
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["MSG", _, number, payload] => {
                due.extend(
                    ack_delay(context, role).map(|delay| (received + delay, subscription.deliveries.len())),
                );
                let (number, payload) = (parse_number(number)?, payload.to_owned());
                subscription.deliveries.push(Delivery {
                    number,
                    payload,
                    received,
                    ack_sent: None,
                    ack_confirmed: None,
                });
            }
            ["LOST", _, count] => subscription.lost += parse_number(count)?,
            [reply @ ("OK" | "ERR"), ..] => {
                let index = unconfirmed.pop_front().ok_or_else(|| unexpected(&line))?;
                subscription.deliveries[index].ack_confirmed = (reply == "OK").then_some(received);
            }
            _ => return Err(unexpected(line)),
        }
    }
}

/// How long a subscriber works on a message; `None` if it never acknowledges it.
fn ack_delay(context: &Context, role: Role) -> Option<Duration> {
    match role {
        Role::Subscriber => Some(Duration::ZERO),
        Role::GroupMember if context.has_time_for(ACK_TIMEOUT) && context.chance(DROP_PROBABILITY) => None,
        Role::GroupMember => Some(Duration::from_millis(context.random(0..=3_000))),
    }
}

fn parse_number(text: &str) -> io::Result<u64> {
    text.trim_start_matches('#').parse().map_err(|_| unexpected(text))
}
