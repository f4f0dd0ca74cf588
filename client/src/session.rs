//! The client's half of exactly-once writes: issues stamps and tracks open writes.
//!
//! For each shard there is one [`ShardWriteSession`], named by a client id of its own. It relies on the server's rules: a
//! stamp whose lowest open sequence is 1 creates the session there, any other stamp of an unknown session is
//! refused as expired, and answers are kept from the lowest open sequence up. It must never hand out a sequence
//! twice, nor close one that may still be sent again.
//!
//! The first reply that only the state machine can have given **confirms** a session. Until then
//! the server may not know it, so a session that has closed sequences unconfirmed is superseded rather than
//! continued: its next stamp would be refused.

use crate::config::{ATTEMPT_TIMEOUT_MAX, DEADLINE_MAX};
use crate::lane::TRANSFER_TIME_MAX;
use crate::random::ClientRng;
use crate::sync::lock_ignoring_poison;
use proto::{ClientSessionId, Sequence, SessionStamp, ShardId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// How far a session's newest write may run ahead of its lowest open one; further callers wait. Servers accept
/// twice as much.
pub const WINDOW: u32 = 512;

/// A session left unconfirmed for this long is replaced. Its last write ends within [`DEADLINE_MAX`] plus one attempt, which
/// is before a server can evict the session, even under pressure.
pub const IDLE_MAX: Duration = Duration::from_secs(3 * 60);

/// No server forgets a session that was idle for less than this, whatever the pressure: a part of the machine's
/// format (`kvserver::machine::bounds::SESSION_IDLE_MIN_MS`).
const FORGOTTEN_MIN: Duration = Duration::from_secs(10 * 60);

const _: () = assert!(
    IDLE_MAX.as_secs() + DEADLINE_MAX.as_secs() + ATTEMPT_TIMEOUT_MAX.as_secs() + TRANSFER_TIME_MAX.as_secs()
        < FORGOTTEN_MIN.as_secs(),
    "no write may be sent, nor a session be continued, when the server may have forgotten it"
);

/// The sessions of one client, one for each shard.
#[derive(Debug)]
pub(crate) struct ShardSessionTable(Vec<Mutex<Option<Arc<ShardWriteSession>>>>);

impl ShardSessionTable {
    pub(crate) fn new(shards: u32) -> Self {
        Self((0..shards).map(|_| Mutex::new(None)).collect())
    }

    /// Opens a write on `shard`, waiting while the session's window is full. The write is open until the guard
    /// is dropped.
    pub(crate) async fn open_write(&self, shard: ShardId, random: &ClientRng) -> OpenWriteGuard {
        loop {
            let session = self.current_session(shard, random);
            // A closed window means that the session was superseded while we waited.
            let begun = match session.window.acquire().await {
                Ok(place) => session.next_stamp().inspect(|_| place.forget()),
                Err(_) => None,
            };
            if let Some((stamp, opened_at)) = begun {
                return OpenWriteGuard { session, stamp, opened_at };
            }
        }
    }

    /// As [`open_write`](Self::open_write), but `None` instead of waiting.
    pub(crate) fn try_open_write(&self, shard: ShardId, random: &ClientRng) -> Option<OpenWriteGuard> {
        let session = self.current_session(shard, random);
        let place = session.window.try_acquire().ok()?;
        let (stamp, opened_at) = session.next_stamp()?;
        place.forget();
        Some(OpenWriteGuard { session, stamp, opened_at })
    }

    /// The shard's session that takes new writes.
    fn current_session(&self, shard: ShardId, random: &ClientRng) -> Arc<ShardWriteSession> {
        let mut slot = lock_ignoring_poison(&self.0[shard.0 as usize]);
        match &*slot {
            Some(session) if session.accepts_writes() => session.clone(),
            _ => slot.insert(Arc::new(ShardWriteSession::new(random.new_client_id()))).clone(),
        }
    }
}

/// A client's numbering of its writes to one shard.
#[derive(Debug)]
struct ShardWriteSession {
    client: ClientSessionId,
    /// One permit for each sequence that may still be handed out: `lowest_open + WINDOW - next` of them. Closed
    /// when the session takes no new writes.
    window: Semaphore,
    state: Mutex<SessionSequenceWindow>,
}

#[derive(Debug)]
struct SessionSequenceWindow {
    /// The sequence of the next write; from 1, never goes back.
    next: u64,
    /// `1 <= lowest_open <= next`; every sequence below it is closed.
    lowest_open: u64,
    /// Closed sequences above `lowest_open`; at most [`WINDOW`].
    closed: BTreeSet<u64>,
    /// When the latest write that the state machine answered was opened; the server knew the session then or later.
    confirmed: Option<Instant>,
    /// The server no longer knows the session. Its writes must not be resent, because the record of their effects is gone.
    lost: bool,
}

impl ShardWriteSession {
    fn new(client: ClientSessionId) -> Self {
        let state = SessionSequenceWindow {
            next: 1,
            lowest_open: 1,
            closed: BTreeSet::new(),
            confirmed: None,
            lost: false,
        };
        Self { client, window: Semaphore::new(WINDOW as usize), state: Mutex::new(state) }
    }

    /// Whether the session accepts new writes. Once false, it stays false.
    fn accepts_writes(&self) -> bool {
        if lock_ignoring_poison(&self.state).server_would_accept() && !self.window.is_closed() {
            return true;
        }
        self.window.close();
        false
    }

    /// The next stamp, unless the session was superseded since its window was entered.
    fn next_stamp(&self) -> Option<(SessionStamp, Instant)> {
        let mut state = lock_ignoring_poison(&self.state);
        if !state.server_would_accept() {
            return None;
        }
        let sequence = state.next;
        state.next += 1;
        assert!(
            state.next - state.lowest_open <= u64::from(WINDOW),
            "the window's permits bound the open writes"
        );
        let stamp = SessionStamp {
            client: self.client,
            sequence: Sequence(sequence),
            lowest_open: Sequence(state.lowest_open),
        };
        Some((stamp, Instant::now()))
    }

    fn close_sequence(&self, sequence: u64) {
        let advanced = lock_ignoring_poison(&self.state).close_sequence(sequence);
        self.window.add_permits(advanced);
    }
}

impl SessionSequenceWindow {
    /// Whether the server would accept the next stamp: it creates the session, or was confirmed lately.
    fn server_would_accept(&self) -> bool {
        let confirmed_lately = self.confirmed.is_some_and(|at| at.elapsed() < IDLE_MAX);
        !self.lost && (self.lowest_open == 1 || confirmed_lately)
    }

    /// Closes a sequence and returns by how much the lowest open one advanced.
    fn close_sequence(&mut self, sequence: u64) -> usize {
        assert!(sequence >= self.lowest_open && sequence < self.next, "only an open write is closed");
        let before = self.lowest_open;
        if sequence == before {
            self.lowest_open += 1;
        } else {
            self.closed.insert(sequence);
        }
        while self.closed.remove(&self.lowest_open) {
            self.lowest_open += 1;
        }
        usize::try_from(self.lowest_open - before).expect("the window fits a usize")
    }
}

/// One open write. Dropping it means that the client neither awaits its reply nor resends it:
/// only then may the lowest open sequence pass it.
#[derive(Debug)]
pub(crate) struct OpenWriteGuard {
    session: Arc<ShardWriteSession>,
    stamp: SessionStamp,
    opened_at: Instant,
}

impl OpenWriteGuard {
    /// The same for every attempt, so that a retry is the same write.
    pub(crate) fn stamp(&self) -> SessionStamp {
        self.stamp
    }

    /// Records that the state machine has answered this write, so the server knows the session.
    pub(crate) fn mark_session_confirmed(&self) {
        let mut state = lock_ignoring_poison(&self.session.state);
        state.confirmed = state.confirmed.max(Some(self.opened_at));
    }

    /// Records that the server has lost the session: new writes start a new one, and open ones see
    /// [`is_session_lost`](Self::is_session_lost).
    pub(crate) fn mark_session_lost(&self) {
        lock_ignoring_poison(&self.session.state).lost = true;
        self.session.window.close();
    }

    /// Whether the server has lost this write's session.
    pub(crate) fn is_session_lost(&self) -> bool {
        lock_ignoring_poison(&self.session.state).lost
    }
}

impl Drop for OpenWriteGuard {
    fn drop(&mut self) {
        self.session.close_sequence(self.stamp.sequence.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(0);

    fn table() -> (ShardSessionTable, ClientRng) {
        (ShardSessionTable::new(1), ClientRng::new(Some(1)))
    }

    fn numbers(ticket: &OpenWriteGuard) -> (u64, u64) {
        (ticket.stamp.sequence.0, ticket.stamp.lowest_open.0)
    }

    /// Sequences count from 1, and the lowest open one advances only past closed ones.
    #[tokio::test]
    async fn lowest_open_follows_the_oldest_open_write() {
        let (table, random) = table();
        let first = table.open_write(SHARD, &random).await;
        let second = table.open_write(SHARD, &random).await;
        assert_eq!((numbers(&first), numbers(&second)), ((1, 1), (2, 1)));
        second.mark_session_confirmed();
        drop(second);
        let third = table.open_write(SHARD, &random).await;
        assert_eq!(numbers(&third), (3, 1));
        drop(first);
        assert_eq!(numbers(&table.open_write(SHARD, &random).await), (4, 3));
    }

    /// At most a window of writes runs ahead of the lowest open one; the next caller waits for it to close.
    #[tokio::test(start_paused = true)]
    async fn a_full_window_makes_callers_wait() {
        let (table, random) = table();
        let next = || tokio::time::timeout(Duration::from_secs(1), table.open_write(SHARD, &random));
        let mut open = Vec::new();
        for _ in 0..WINDOW {
            open.push(table.open_write(SHARD, &random).await);
        }
        open[0].mark_session_confirmed();
        assert!(next().await.is_err());
        open.remove(5);
        assert!(next().await.is_err(), "the window starts at the lowest open write");
        open.remove(0);
        let next = next().await.expect("one place is free");
        assert_eq!(numbers(&next), (u64::from(WINDOW) + 1, 2));
    }

    /// The client replaces an unconfirmed session once it has abandoned one of its writes.
    #[tokio::test]
    async fn an_unconfirmed_session_is_superseded() {
        let (table, random) = table();
        let first = table.open_write(SHARD, &random).await;
        let second = table.open_write(SHARD, &random).await;
        drop(first);
        let third = table.open_write(SHARD, &random).await;
        assert_ne!(third.stamp.client, second.stamp.client);
        assert_eq!(numbers(&third), (1, 1));
        assert!(!second.is_session_lost(), "what is under way in the old session may still be retried");
    }

    /// A long time without confirmation starts a new session, before servers forget the old one.
    #[tokio::test(start_paused = true)]
    async fn an_idle_session_is_superseded() {
        let (table, random) = table();
        let stamp = |ticket: OpenWriteGuard| {
            ticket.mark_session_confirmed();
            ticket.stamp
        };
        let first = stamp(table.open_write(SHARD, &random).await);
        tokio::time::advance(IDLE_MAX - Duration::from_secs(1)).await;
        let second = stamp(table.open_write(SHARD, &random).await);
        assert_eq!((second.client, second.sequence.0, second.lowest_open.0), (first.client, 2, 2));
        tokio::time::advance(IDLE_MAX).await;
        let third = stamp(table.open_write(SHARD, &random).await);
        assert_ne!(third.client, first.client);
        assert_eq!((third.sequence.0, third.lowest_open.0), (1, 1));
    }

    /// Losing a session moves the callers that wait for its window to a new session, and marks its open writes as lost.
    #[tokio::test(start_paused = true)]
    async fn a_lost_session_lets_its_waiters_go() {
        let (table, random) = table();
        let mut open = Vec::new();
        for _ in 0..WINDOW {
            open.push(table.open_write(SHARD, &random).await);
        }
        let waiter = table.open_write(SHARD, &random);
        tokio::pin!(waiter);
        assert!(tokio::time::timeout(Duration::from_secs(1), waiter.as_mut()).await.is_err());
        open[7].mark_session_lost();
        assert!(open.iter().all(OpenWriteGuard::is_session_lost));
        let moved = waiter.await;
        assert_eq!(numbers(&moved), (1, 1));
        assert_ne!(moved.stamp.client, open[0].stamp.client);
    }
}
