//! What the receivers of samples share: reading lines from TCP and UDP, the time of arrival, and a queue that retries appends.
//!
//! ```text
//!   TCP ──▶ LineReader ─────┐                                   ┌ waits while full, so TCP senders slow down
//!   UDP ──▶ DatagramInbox ──┴──▶ LineBlock ──▶ parser ──▶ SampleQueue ──▶ the store
//!             └ drops while full
//! ```
//! Whatever is dropped on the way is counted in the store's sender counters.

mod clock;
mod datagram_inbox;
mod line_block;
mod line_reader;
mod queue;

pub use clock::SampleClock;
pub use datagram_inbox::DatagramInbox;
pub use line_block::{DropReason, LineBlock};
pub use line_reader::{LineReader, line_listener_settings};
pub use queue::{QueuedBatch, SampleQueue};
