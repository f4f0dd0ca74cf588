//! The path from a connection's subscriptions to its socket. It bounds the memory that a client holds by not reading, however many
//! subscriptions it has.

use crate::delivery::SubscriptionEvent;
use service_bus_engine::SharedQueueByteBudget;
use service_host::MemoryAccount;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

/// The most messages that wait for the socket; the others stay in their topic's log or their live queue.
const QUEUED_MAX: usize = 16;

/// The most pages of logs that one connection's subscriptions hold at a time.
const PAGES_MAX: usize = 4;

/// The most bytes in the live queues of one connection together.
const LIVE_BYTES_MAX: usize = 64 << 20;

/// The sending side, which all subscriptions of a connection share.
#[derive(Debug)]
pub(crate) struct SubscriberOutbox {
    pub(crate) sender: mpsc::Sender<SubscriptionEvent>,
    pub(crate) live_budget: Arc<SharedQueueByteBudget>,
    /// Holds stored messages until they are sent; the bus counts the live ones.
    pub(crate) memory: MemoryAccount,
    pages: Semaphore,
}

impl SubscriberOutbox {
    pub(crate) fn new(memory: MemoryAccount) -> (Arc<Self>, mpsc::Receiver<SubscriptionEvent>) {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        let live_budget = Arc::new(SharedQueueByteBudget::new(LIVE_BYTES_MAX));
        (Arc::new(Self { sender, live_budget, memory, pages: Semaphore::new(PAGES_MAX) }), receiver)
    }

    /// Acquires a permit to hold one page of a log in memory; keep it until the page is sent.
    pub(crate) async fn acquire_page_permit(&self) -> SemaphorePermit<'_> {
        self.pages.acquire().await.expect("the semaphore is never closed")
    }

    /// Queues a message; false if the connection has ended.
    pub(crate) async fn send(&self, event: SubscriptionEvent) -> bool {
        self.sender.send(event).await.is_ok()
    }
}
