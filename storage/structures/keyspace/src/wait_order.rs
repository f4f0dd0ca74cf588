//! The FIFO order of a node's blocked clients.
//!
//! A client has one ticket for the lines of all its keys. So the oldest client is first in all of its lines, and no two clients wait
//! for each other. The readers of each consumer group form a line of their own.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;

/// A client counts at most this many others ahead of it.
const COUNTED_CLIENTS_MAX: usize = 1_000;

static NEXT_TICKET: AtomicU64 = AtomicU64::new(0);

/// A consumer group, if any, and a ticket.
type LinePosition = (Option<Bytes>, u64);

/// The clients that wait for one key.
#[derive(Debug, Default)]
pub(crate) struct WaitLine(Mutex<BTreeMap<LinePosition, Arc<WaitingClient>>>);

#[derive(Debug, Default)]
struct WaitingClient {
    promoted: Notify,
    /// Whether it has found its keys empty. Otherwise it is on its way to items that exist.
    is_starved: AtomicBool,
}

/// A client's place in the lines of its keys, until this is dropped.
pub(crate) struct WaitTicket<'a> {
    lines: Vec<&'a WaitLine>,
    position: LinePosition,
    client: Arc<WaitingClient>,
}

impl<'a> WaitTicket<'a> {
    pub(crate) fn join(lines: Vec<&'a WaitLine>, group: Option<Bytes>) -> Self {
        let ticket =
            Self { lines, position: (group, NEXT_TICKET.fetch_add(1, Relaxed)), client: Arc::default() };
        for line in &ticket.lines {
            line.0.lock().insert(ticket.position.clone(), ticket.client.clone());
        }
        ticket
    }

    /// How many items of each key belong to earlier clients: one for each, so that clients with a backlog share commits, or all
    /// while one of them is starved, so that it gets the first.
    pub(crate) fn reserved_items(&self) -> impl Iterator<Item = u64> {
        self.lines.iter().map(|line| {
            let line = line.0.lock();
            let mut ahead = line.range(self.line_start()..self.position.clone()).take(COUNTED_CLIENTS_MAX);
            let count = ahead
                .try_fold(0, |count, (_, client)| (!client.is_starved.load(Relaxed)).then_some(count + 1));
            count.unwrap_or(u64::MAX)
        })
    }

    /// Whether it has lines, and is first in none of them.
    pub(crate) fn is_behind_others(&self) -> bool {
        !self.lines.is_empty() && self.reserved_items().all(|count| count > 0)
    }

    pub(crate) fn mark_starved(&self) {
        self.client.is_starved.store(true, Relaxed);
    }

    /// Resolves if it has become first in a line since this last resolved.
    pub(crate) async fn wait_for_promotion(&self) {
        self.client.promoted.notified().await;
    }

    fn line_start(&self) -> LinePosition {
        (self.position.0.clone(), 0)
    }
}

impl Drop for WaitTicket<'_> {
    fn drop(&mut self) {
        for line in &self.lines {
            let mut line = line.0.lock();
            line.remove(&self.position);
            if let Some(((group, ticket), first)) = line.range(self.line_start()..).next()
                && *group == self.position.0
                && *ticket > self.position.1
            {
                first.promoted.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    /// A client that leaves wakes only those that become first, and a consumer group waits for no other.
    #[test]
    fn clients_advance_in_order() {
        let (high, low) = (WaitLine::default(), WaitLine::default());
        let [first, second, third, fourth] =
            [vec![&high], vec![&high, &low], vec![&low, &high], vec![&high, &high]]
                .map(|lines| WaitTicket::join(lines, None));
        let is_promoted = |ticket: &WaitTicket<'_>| ticket.wait_for_promotion().now_or_never().is_some();
        assert!(third.reserved_items().eq([1, 2]) && third.is_behind_others() && !second.is_behind_others());
        assert!(!WaitTicket::join(vec![&high], Some("group".into())).is_behind_others());
        first.mark_starved();
        assert!(third.reserved_items().eq([1, u64::MAX]));
        drop(second);
        assert_eq!([&first, &third, &fourth].map(is_promoted), [false, true, false]);
        drop((first, third));
        assert!(is_promoted(&fourth) && !fourth.is_behind_others());
        drop(fourth);
        assert!(high.0.lock().is_empty() && low.0.lock().is_empty());
    }
}
