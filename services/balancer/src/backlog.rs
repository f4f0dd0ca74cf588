//! Counts a response's buffers in the node's budget while its client keeps it waiting. A response that flows, or that waits for its
//! backend, has empty buffers and reserves nothing.

use service_host::{BudgetHolder, MemoryAccount, MemoryClass, RequestMemory};
use service_http1::Response;
use service_http1::proxy::{BodyPart, BodySink, Responder};
use std::io;
use std::task::{Context, Poll};

/// The bounds of an HTTP/2 window. The least is about the protocol's default.
const WINDOW_BYTES_MIN: usize = 64 << 10;
const WINDOW_BYTES_MAX: usize = 1 << 20;

/// So many windows take as much memory as a cache.
const WINDOWS_PER_CACHE: usize = 64;

/// What responses may buffer on this node.
#[derive(Debug)]
pub(crate) struct BacklogMemory {
    account: MemoryAccount,
    /// How much an HTTP/2 peer may send ahead of the balancer.
    pub(crate) window_bytes: u32,
}

/// Aborts a response whose client has stalled while others need its memory. Other streams of its connection go on.
pub(crate) struct BackloggedResponder<'a, R> {
    inner: &'a mut R,
    account: &'a MemoryAccount,
    bytes: usize,
}

impl BacklogMemory {
    pub(crate) fn new(memory: &RequestMemory) -> Self {
        let window_bytes = memory.cache_bytes(WINDOWS_PER_CACHE * WINDOW_BYTES_MAX) / WINDOWS_PER_CACHE;
        let account = memory.account("balancer responses", MemoryClass::Read);
        Self { account, window_bytes: window_bytes.max(WINDOW_BYTES_MIN) as u32 }
    }

    /// How much an HTTP/2 stream queues for its peer.
    pub(crate) fn send_buffer_bytes(&self) -> usize {
        self.window_bytes as usize / 2
    }

    pub(crate) fn count<'a, R>(
        &'a self,
        inner: &'a mut R,
        has_http2_backend: bool,
    ) -> BackloggedResponder<'a, R> {
        let received = if has_http2_backend { self.window_bytes as usize } else { 0 };
        BackloggedResponder { inner, account: &self.account, bytes: received + self.send_buffer_bytes() }
    }
}

impl<R: BodySink> BodySink for BackloggedResponder<'_, R> {
    async fn send(&mut self, part: BodyPart) -> io::Result<()> {
        // A part pins up to twice its length.
        let (account, bytes) = (self.account, self.bytes.max(2 * part.data.len()));
        tokio::select! {
            biased;
            sent = self.inner.send(part) => sent,
            // In a block, so that a send which does not wait allocates nothing.
            error = async { Box::pin(hold_until_evicted(account, bytes)).await } => Err(error),
        }
    }
}

impl<R: Responder> Responder for BackloggedResponder<'_, R> {
    fn stage_head(&mut self, response: &Response<'_, '_>) -> io::Result<()> {
        self.inner.stage_head(response)
    }

    fn poll_cancelled(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        self.inner.poll_cancelled(context)
    }
}

async fn hold_until_evicted(account: &MemoryAccount, bytes: usize) -> io::Error {
    let holder = BudgetHolder::default();
    holder.download().allow_pauses();
    holder.download().record_blocked();
    let account = account.with_holder(&holder);
    tokio::select! {
        biased;
        Ok(_memory) = account.reserve(bytes) => holder.evicted().await,
        // The buffers exist already, and only a client that has stalled loses its response for them.
        () = holder.stalled() => {}
    }
    io::Error::other("the client does not read, and others need the memory of its response")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::time::Duration;
    use tokio::time::timeout;

    struct StalledClient;

    impl BodySink for StalledClient {
        async fn send(&mut self, _: BodyPart) -> io::Result<()> {
            std::future::pending().await
        }
    }

    /// A response that finds no room outlasts its client's pause, but not a stall.
    #[tokio::test(start_paused = true)]
    async fn a_full_budget_allows_a_pause() {
        let memory = RequestMemory::with_capacity(8 << 20);
        let others = memory.account("others", MemoryClass::Read);
        let _all = others.try_reserve(others.bytes_max()).unwrap();
        let (backlog, began) = (BacklogMemory::new(&memory), tokio::time::Instant::now());
        assert!(backlog.count(&mut StalledClient, true).send(BodyPart::default()).await.is_err());
        assert!((10..=12).contains(&began.elapsed().as_secs()));
    }

    /// A stalled response is counted, lasts while there is room, and is aborted for a request that needs its memory.
    #[tokio::test(start_paused = true)]
    async fn a_stalled_response_gives_way() {
        let memory = RequestMemory::with_capacity(8 << 20);
        let (backlog, mut client) = (BacklogMemory::new(&memory), StalledClient);
        let mut responder = backlog.count(&mut client, true);
        let mut sending = pin!(responder.send(BodyPart::default()));
        assert!(timeout(Duration::from_secs(60), &mut sending).await.is_err());
        assert!(memory.held_bytes() > WINDOW_BYTES_MIN);
        let others = memory.account("others", MemoryClass::Read);
        let (sent, reserved) = tokio::join!(sending, others.reserve(others.bytes_max()));
        assert!(sent.is_err() && reserved.is_ok());
    }
}
