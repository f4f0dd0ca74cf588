//! Incoming links: keeps a feed open from each other node and reports the local subscriptions to it.

use crate::bus::Bus;
use crate::feed::{FeedPosition, HEARTBEAT};
use crate::message::{ForwardedMessage, PART_BYTES_MAX, TaggedPartReader};
use bytes::{Bytes, BytesMut};
use client::{NodeId, Request, TopologyNode, Transport};
use common::task::SpawnBoxed;
use futures_util::StreamExt;
use service_host::{Failure, Host, sleep_aligned};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// How often the cluster's membership is polled.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The delay before reconnecting to a node.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);

/// A node whose feed is quiet for this long counts as silent. The link stays for [`LINK_TIMEOUT`], so that a short pause loses nothing.
const SILENCE_TIMEOUT: Duration = HEARTBEAT.saturating_mul(2);
const LINK_TIMEOUT: Duration = HEARTBEAT.saturating_mul(4);

/// A receive buffer that has grown beyond this many bytes is freed after use.
const KEPT_BUFFER_BYTES_MAX: usize = 1 << 20;

/// Maintains a link to every other node.
pub async fn maintain_links(host: Host) -> Result<(), Failure> {
    let (bus, mut links) = (Bus::of(&host), HashMap::<NodeId, (String, AbortHandle)>::new());
    let mut tasks = JoinSet::new();
    loop {
        let nodes = host.nodes().await.unwrap_or_default();
        let others: Vec<&TopologyNode> = nodes.iter().filter(|node| node.id != host.node()).collect();
        links.retain(|id, (address, task)| {
            let stays = others.iter().any(|node| node.id == *id && node.http == *address);
            if !stays && !nodes.is_empty() {
                task.abort();
                bus.forget_node(*id);
            }
            stays || nodes.is_empty()
        });
        for node in others {
            links.entry(node.id).or_insert_with(|| {
                let listening = run_link(host.transport(), bus.clone(), host.node(), node.clone());
                (node.http.clone(), tasks.spawn_boxed(listening))
            });
        }
        sleep_aligned(MEMBERSHIP_POLL_INTERVAL).await;
    }
}

async fn run_link(transport: Arc<dyn Transport>, bus: Arc<Bus>, own: NodeId, node: TopologyNode) {
    let mut position = FeedPosition::default();
    loop {
        if let Err(error) = stream_feed(&*transport, &bus, own, &node, &mut position).await {
            tracing::debug!(node = %node.id, %error, "the bus link to another node failed; reconnecting");
        }
        bus.set_acked_version(node.id, None);
        sleep(RECONNECT_DELAY).await;
    }
}

async fn stream_feed(
    transport: &dyn Transport,
    bus: &Arc<Bus>,
    own: NodeId,
    node: &TopologyNode,
    position: &mut FeedPosition,
) -> Result<(), Failure> {
    let path = format!("/v1/bus/feeds/{}", rand::random::<u64>());
    let (status, mut pieces) = transport.listen(&node.http, &format!("{path}?node={}", own.0)).await?;
    check_status(status)?;
    let send_subscriptions = async {
        let mut wishes = bus.subscription_version.subscribe();
        loop {
            wishes.borrow_and_update();
            let (number, wanted) = bus.encode_subscriptions();
            let request = Request {
                address: &node.http,
                path: &path,
                body: Some(wanted.into()),
                request_id: rand::random(),
                timeout: 2 * HEARTBEAT,
            };
            let response = timeout(request.timeout, transport.send(request)).await;
            check_status(response.inspect_err(|_| bus.set_silent(node.id, true))??.status)?;
            bus.set_acked_version(node.id, Some(number));
            wishes.changed().await?;
        }
    };
    let hear = async {
        let mut arrived = BytesMut::new();
        loop {
            let piece = match timeout(SILENCE_TIMEOUT, pieces.next()).await {
                Ok(piece) => piece,
                Err(_) => {
                    bus.set_silent(node.id, true);
                    timeout(LINK_TIMEOUT.saturating_sub(SILENCE_TIMEOUT), pieces.next()).await?
                }
            };
            bus.set_silent(node.id, false);
            arrived.extend_from_slice(&piece.ok_or("the other node closed the link")??);
            deliver_frames(bus, &mut arrived, position)?;
        }
    };
    tokio::select! {
        ended = send_subscriptions => ended,
        ended = hear => ended,
    }
}

/// Delivers the complete frames in the receive buffer.
fn deliver_frames(bus: &Bus, arrived: &mut BytesMut, position: &mut FeedPosition) -> Result<(), Failure> {
    let before = arrived.len();
    while let Some(frame) = decode_frame(arrived)? {
        match frame {
            (b'm', message) => {
                position.count = position.count.saturating_add(1);
                bus.deliver_remote_message(ForwardedMessage::decode(message));
            }
            (b'l', lost) => {
                let lost = lost.first_chunk::<8>().map_or(0, |lost| u64::from_be_bytes(*lost));
                position.count = position.count.saturating_add(lost);
                bus.report_lost_messages(lost);
            }
            (b's', announced) => bus.report_lost_messages(position.advance_to(&announced)),
            _ => {}
        }
    }
    if before - arrived.len() > KEPT_BUFFER_BYTES_MAX {
        *arrived = BytesMut::from(&arrived[..]);
    }
    Ok(())
}

fn check_status(status: u16) -> Result<(), Failure> {
    match status {
        200..300 => Ok(()),
        _ => Err(format!("the other node answered with HTTP status {status}").into()),
    }
}

/// Splits the next complete frame off the receive buffer.
fn decode_frame(arrived: &mut BytesMut) -> Result<Option<(u8, Bytes)>, Failure> {
    let Some(length) = arrived.get(1..5).and_then(<[u8]>::first_chunk::<4>) else { return Ok(None) };
    let length = u32::from_be_bytes(*length) as usize;
    if length > 2 * PART_BYTES_MAX {
        return Err("a message from another node is too long".into());
    }
    if arrived.len() < 5 + length {
        return Ok(None);
    }
    Ok(TaggedPartReader(arrived.split_to(5 + length).freeze()).next_part())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feed::{OutboundPeerFeed, RemoteSubscription};
    use crate::{Message, QueueLimits, SubscriberEvent, TopicFilter};
    use std::future::{pending, ready};

    /// Opens a feed for the topic of a default message.
    fn open_feed(sender: &Bus, id: u64) -> Arc<OutboundPeerFeed> {
        let feed = Arc::new(OutboundPeerFeed::new(Some(NodeId(2)), &sender.backlog));
        sender.open_feed(id, feed.clone());
        let wanted =
            RemoteSubscription { interest: TopicFilter::Topic("".into()), group: None, subscribers: 1 };
        sender.set_feed_subscriptions(id, &feed, vec![wanted]);
        feed
    }

    /// After a link has broken, subscribers learn how many messages were under way, queued, or published before it was back.
    #[tokio::test]
    async fn a_broken_link_reports_its_losses() {
        let (sender, receiver) = (Bus::default(), Arc::new(Bus::default()));
        let (subscriber, interest) = (receiver.listen(QueueLimits::default()), TopicFilter::Topic("".into()));
        subscriber.want(interest.clone()).await;
        let mut position = FeedPosition::default();
        for (id, lost) in [(1, None), (2, Some(3)), (3, Some(3))] {
            let feed = open_feed(&sender, id);
            sender.say(Message::default());
            feed.announce_position();
            deliver_frames(&receiver, &mut feed.next_chunk(pending()).await.unwrap().into(), &mut position)
                .unwrap();
            let message = SubscriberEvent::Message(interest.clone(), Arc::default());
            let expected: Vec<_> = lost.map(SubscriberEvent::Lost).into_iter().chain([message]).collect();
            assert_eq!(std::iter::from_fn(|| subscriber.try_next()).collect::<Vec<_>>(), expected);

            sender.say(Message::default());
            feed.next_chunk(pending()).await.unwrap();
            sender.say(Message::default());
            sender.close_feed(id);
            assert_eq!((sender.say(Message::default()), sender.backlog.pool.used_bytes()), (0, 0));
        }
    }

    /// A node that stops forwards its queued messages and then fails the feed. Subscribers are told of no loss if either node
    /// restarts, or if a link breaks while nothing is published.
    #[tokio::test]
    async fn restarts_disturb_no_subscriber() {
        let (mut sender, receiver) = (Bus::default(), Arc::new(Bus::default()));
        let (subscriber, mut position) = (receiver.listen(QueueLimits::default()), FeedPosition::default());
        subscriber.want(TopicFilter::Topic("".into())).await;
        for (id, restarted) in (0..).zip(["both", "link", "sender", "receiver"]) {
            if restarted == "sender" {
                sender = Bus::default();
            } else if restarted == "receiver" {
                sender.say(Message::default());
                position = FeedPosition::default();
            }
            let feed = open_feed(&sender, id);
            feed.announce_position();
            sender.say(Message::default());
            deliver_frames(&receiver, &mut feed.next_chunk(ready(())).await.unwrap().into(), &mut position)
                .unwrap();
            assert!(feed.next_chunk(ready(())).await.is_err());
            assert_eq!(
                subscriber.try_next_batch(usize::MAX).map(|batch| batch.len()),
                Some(1),
                "{restarted}"
            );
            sender.close_feed(id);
        }
    }
}
