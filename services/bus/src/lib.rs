//! Live messages: whoever listens at any node hears what is said at any other, at once and at most once. Nothing is written to disks.
//!
//! ```text
//!   who speaks ──▶ bus of this node ──┬──▶ ears at this node that want the topic
//!                                     └──▶ feeds to other nodes, where somebody does ──▶ their ears
//! ```
//! Each node keeps a feed open from every other one, and says there what is wanted: so what nobody wants goes nowhere, and a node that is
//! cut off hears nothing until it is back. Doors that carry messages for callers share the [`Bus`] of their node.

mod bus;
mod ear;
mod escape;
mod feed;
mod interest;
mod link;
mod message;
mod parting;
mod pattern;
mod queue;
mod routes;

pub use bus::Bus;
pub use ear::Ear;
pub use escape::escape_controls;
pub use interest::{Interest, is_closed, is_own};
pub use message::Message;
pub use parting::{close_for_shutdown, part};
pub use pattern::matches;
pub use queue::{Bounds, ByteBudget, Heard, Policy};

use service_host::{Host, Parts, Service, Task};

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    Messages
}

/// The service.
#[derive(Clone, Copy, Debug)]
pub struct Messages;

impl Service for Messages {
    fn name(&self) -> &'static str {
        "bus"
    }

    fn description(&self) -> &'static str {
        "Carries live messages between nodes for other services."
    }

    fn parts(&self, _host: &Host) -> Parts {
        // The links decide nothing, and a restart would drop the messages that wait in them.
        Parts::new()
            .routes(routes::routes())
            .task(Task::on_every_node("links", link::keep).surviving_pauses())
    }
}
