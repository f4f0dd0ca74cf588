//! A subscription's task: delivers a topic's messages, also when the topic switches between live and persistent.

use crate::ack::acked_position;
use crate::delivery::SubscriptionEvent;
use crate::group::ConsumerGroupMember;
use crate::log::{log_key, parse_entries, read_extent, xrange_after_command};
use crate::outbox::SubscriberOutbox;
use crate::request::SubscribeRequest;
use crate::setting::is_pattern;
use crate::topics::TopicBroker;
use bytes::Bytes;
use service_bus::{OverflowPolicy, QueueLimits, SubscriberEvent};
use service_host::Problem;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The most messages in one read of a log.
const PAGE: usize = 64;

/// The retry delay after the cluster did not answer.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Delivers messages until the connection ends. Signals `ready` once no later message can be missed.
pub(crate) async fn run_subscription(
    topics: Arc<TopicBroker>,
    wanted: SubscribeRequest,
    outbox: Arc<SubscriberOutbox>,
    ready: tokio::sync::oneshot::Sender<()>,
) {
    let (mut ready, mut position) = (Some(ready), None);
    let mut member = wanted.group.as_deref().map(|group| ConsumerGroupMember::new(&topics, &wanted, group));
    loop {
        let followed = match (topics.has_log(&wanted.name).await, &mut member) {
            (Ok(false), _) => follow_live_topic(&topics, &wanted, &outbox, &mut ready, &mut position).await,
            (Ok(true), None) => follow_log(&topics, &wanted, &outbox, &mut ready, &mut position).await,
            (Ok(true), Some(member)) => {
                follow_as_group_member(member, &wanted, &outbox, &mut ready, &position).await
            }
            (Err(problem), _) => Err(problem),
        };
        match followed {
            Ok(true) => {}
            Ok(false) => return,
            Err(problem) => {
                tracing::debug!(topic = wanted.name, %problem, "cannot read a subscribed topic; retrying");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

type ReadySignal = Option<tokio::sync::oneshot::Sender<()>>;

/// A subscriber's position in a topic's log: the last number that it does not need, and the later ones that it received
/// live.
type LogPosition = Option<(u64, BTreeSet<u64>)>;

/// The number after which a new subscription starts.
pub(crate) async fn initial_position(
    topics: &TopicBroker,
    wanted: &SubscribeRequest,
) -> Result<u64, Problem> {
    let place = match &wanted.subscriber {
        Some(subscriber) => acked_position(topics, &wanted.name, subscriber).await?,
        None => None,
    };
    let first = wanted.from.map(|from| from.saturating_sub(1));
    match place.max(first) {
        Some(last) => Ok(last),
        // Start at the end of the log.
        None => Ok(read_extent(&topics.data, &wanted.name).await?.last),
    }
}

fn signal_ready(ready: &mut ReadySignal) {
    if ready.take().is_some_and(|ready| ready.send(()).is_err()) {
        tracing::debug!("a subscriber has gone before its subscription began");
    }
}

/// Follows a live topic or a pattern; returns true when the topic has become persistent.
async fn follow_live_topic(
    topics: &Arc<TopicBroker>,
    wanted: &SubscribeRequest,
    outbox: &SubscriberOutbox,
    ready: &mut ReadySignal,
    position: &mut LogPosition,
) -> Result<bool, Problem> {
    let policy = if wanted.ends_when_slow { OverflowPolicy::Disconnect } else { OverflowPolicy::DropOldest };
    let ear = topics
        .bus
        .listen_with_budget(QueueLimits { policy, ..QueueLimits::default() }, outbox.live_budget.clone());
    match &wanted.group {
        Some(group) => ear.want_with(wanted.topic_filter(), group.clone().into()).await,
        None => ear.want(wanted.topic_filter()).await,
    }
    // If the topic becomes persistent, this prevents gaps and duplicates.
    let mut known = match is_pattern(&wanted.name) {
        true => None,
        false => Some((read_extent(&topics.data, &wanted.name).await?.last, BTreeSet::new())),
    };
    // A new subscriber receives the retained message.
    let stays = match ready.is_some() && !is_pattern(&wanted.name) {
        true => topics.retained_message(&wanted.name).await?,
        false => None,
    };
    // The connection reads messages only from a ready subscription, so signal before sending.
    signal_ready(ready);
    if let Some(payload) = stays {
        let topic = Bytes::copy_from_slice(wanted.name.as_bytes());
        if !outbox.send(SubscriptionEvent::Message { topic, payload, reply: Bytes::new(), number: 0 }).await {
            return Ok(false);
        }
    }
    let mut changes = topics.settings.watch_changes();
    changes.mark_changed();
    loop {
        // The message stays in the bounded queue until the connection has room for it.
        let slot = async {
            ear.wait_readable().await;
            outbox.sender.reserve().await
        };
        let slot = tokio::select! {
            biased;
            Ok(()) = changes.changed() => {
                // An error means that the cache is reloading; it signals another change when it is done.
                if topics.has_log(&wanted.name).await == Ok(true) {
                    *position = known;
                    return Ok(true);
                }
                continue;
            }
            slot = slot => slot,
        };
        let Ok(slot) = slot else { return Ok(false) };
        let received = ear.next().await;
        if let (Some((_, numbers)), Some(SubscriberEvent::Message(_, message))) = (&mut known, &received)
            && message.number != 0
        {
            numbers.insert(message.number);
        }
        let event = match received {
            Some(SubscriberEvent::Message(_, message)) => SubscriptionEvent::Message {
                topic: message.topic.clone(),
                payload: message.payload.clone(),
                reply: message.reply.clone(),
                number: message.number,
            },
            Some(SubscriberEvent::Lost(count)) => {
                SubscriptionEvent::Lost { name: wanted.name.clone(), count }
            }
            None => {
                SubscriptionEvent::Ended { name: wanted.name.clone(), why: "it reads too slowly".to_owned() }
            }
        };
        let is_over = matches!(event, SubscriptionEvent::Ended { .. });
        slot.send(event);
        if is_over {
            return Ok(false);
        }
    }
}

/// Follows a topic's log from the position in `heard`, which survives errors; returns true when the topic has become live.
async fn follow_log(
    topics: &Arc<TopicBroker>,
    wanted: &SubscribeRequest,
    outbox: &SubscriberOutbox,
    ready: &mut ReadySignal,
    position: &mut LogPosition,
) -> Result<bool, Problem> {
    let log = log_key(&wanted.name);
    let mut changes = topics.data.changes(log.as_bytes());
    let (last, position) = match position {
        Some(position) => position,
        None => position.insert((initial_position(topics, wanted).await?, BTreeSet::new())),
    };
    signal_ready(ready);
    loop {
        let permit = outbox.acquire_page_permit().await;
        let page = parse_entries(topics.data.ask(xrange_after_command(&wanted.name, *last, PAGE)).await)?;
        let is_caught_up = page.len() < PAGE;
        for entry in page {
            let count = entry.number.saturating_sub(*last + 1);
            if count > 0 && !outbox.send(SubscriptionEvent::Lost { name: wanted.name.clone(), count }).await {
                return Ok(false);
            }
            *last = entry.number;
            if !position.contains(last)
                && !outbox.send(SubscriptionEvent::from_entry(&wanted.name, entry)).await
            {
                return Ok(false);
            }
        }
        drop(permit);
        if is_caught_up {
            if !topics.has_log(&wanted.name).await? {
                return Ok(true);
            }
            tokio::select! {
                () = changes.next() => {}
                result = topics.wait_until_live(&wanted.name) => result?,
            }
        }
    }
}

/// Follows a topic's log as a member of a consumer group; returns true when the topic has become live.
async fn follow_as_group_member(
    member: &mut ConsumerGroupMember<'_>,
    wanted: &SubscribeRequest,
    outbox: &SubscriberOutbox,
    ready: &mut ReadySignal,
    position: &LogPosition,
) -> Result<bool, Problem> {
    // A group that was live starts where the log did: this node may have learned of the setting long after the publishers.
    let live_until = position.as_ref().map(|(last, _)| *last);
    member.join_group(wanted.from.map(|from| from.saturating_sub(1)).or(live_until)).await?;
    signal_ready(ready);
    member.deliver_messages(outbox).await
}
