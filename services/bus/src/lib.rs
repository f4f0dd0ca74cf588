//! Live messages: a subscriber at any node receives what is published at any other, immediately and at most once. Nothing is
//! written to disk.
//!
//! ```text
//!   publishers ──▶ bus of this node ──┬──▶ local subscribers of the topic
//!                                     └──▶ feeds to other nodes that subscribe ──▶ their subscribers
//! ```
//! Each node keeps a feed open from every other node and reports its subscriptions there. So a message without subscribers
//! is not forwarded, and a partitioned node receives nothing until it reconnects. Listeners that carry clients' messages
//! share their node's [`Bus`], and keep their connections within the node's memory by [`BufferMemory`] and [`ClientWebSocket`].

mod backlog;
mod buffer_memory;
mod bus;
mod compat;
mod feed;
#[cfg(any(test, debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod link;
mod message;
mod pool;
mod queue;
mod quota;
mod routes;
mod subscriber;
mod topic_filter;
mod websocket;

pub use backlog::OutgoingPayload;
pub use buffer_memory::BufferMemory;
pub use bus::Bus;
pub use common::escape::escape_controls;
pub use common::pattern::matches;
pub use message::Message;
pub use queue::{OverflowPolicy, QueueLimits, QueuedMessage, SharedQueueByteBudget, SubscriberEvent};
pub use quota::{SubscriptionPermit, SubscriptionQuota};
pub use service_host::{close_for_shutdown, close_websocket, is_private_topic};
pub use subscriber::Subscriber;
pub use topic_filter::{KEYSPACE_EVENT_PREFIXES, TopicFilter, is_internal_topic, is_keyspace_event_topic};
pub use websocket::{ClientMessage, ClientWebSocket, WebSocketEnd, WebSocketHandshake};

use service_host::{Host, Parts, Service, Task};

#[doc(hidden)]
pub use compat::*;

/// Creates the service for the binary's catalog.
pub fn service() -> impl Service {
    BusService
}

/// The message bus service.
#[derive(Clone, Copy, Debug)]
pub struct BusService;

impl Service for BusService {
    fn name(&self) -> &'static str {
        "bus"
    }

    fn description(&self) -> &'static str {
        "Carries live messages between nodes for other services."
    }

    fn parts(&self, _host: &Host) -> Parts {
        // The links decide nothing, and a restart would drop the messages that wait in them.
        Parts::new()
            .routes(routes::routes().serve_while_cut_off())
            .task(Task::on_every_node("links", link::maintain_links).survive_pauses())
    }
}
