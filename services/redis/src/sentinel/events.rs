//! Sentinel's notifications, for the subscribers of one node.
//!
//! They bypass the bus. Clients connect and send their token to the address in `+switch-master`, so no publisher may forge it.

use std::collections::VecDeque;
use tokio::sync::watch;

/// The channels of the events that a node sends.
pub(crate) const EVENT_CHANNELS: [&str; 6] =
    ["+switch-master", "+sdown", "+odown", "+new-epoch", "+failover-end", "+sentinel"];

/// A subscriber that falls further behind misses the older events.
const EVENTS_MAX: usize = 64;

/// A channel and a payload.
pub(crate) type SentinelEvent = (&'static str, String);

pub(crate) fn is_event_channel(channel: &[u8]) -> bool {
    channel.starts_with(b"+") && EVENT_CHANNELS.iter().any(|known| known.as_bytes() == channel)
}

#[derive(Debug, Default)]
struct RecentEvents {
    /// How many were ever published.
    total: usize,
    latest: VecDeque<SentinelEvent>,
}

/// A node's latest events. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct SentinelEventLog(watch::Sender<RecentEvents>);

impl SentinelEventLog {
    pub(super) fn publish(&self, channel: &'static str, payload: String) {
        self.0.send_modify(|events| {
            if events.latest.len() == EVENTS_MAX {
                events.latest.pop_front();
            }
            events.latest.push_back((channel, payload));
            events.total += 1;
        });
    }

    /// The position after the last event.
    pub(crate) fn end(&self) -> usize {
        self.0.borrow().total
    }

    pub(crate) async fn wait_beyond(&self, position: usize) {
        // The channel stays open, because `self` is its sender.
        drop(self.0.subscribe().wait_for(|events| events.total > position).await);
    }

    /// Returns the events from `position` on, and advances it.
    pub(crate) fn read_from(&self, position: &mut usize) -> Vec<SentinelEvent> {
        let events = self.0.borrow();
        let unread = events.total - std::mem::replace(position, events.total);
        events.latest.iter().skip(events.latest.len().saturating_sub(unread)).cloned().collect()
    }
}
