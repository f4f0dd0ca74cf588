//! A connection's socket and session, which both stay alive while a request waits.
//!
//! A client gives up after two thirds of its timeout without a frame. So each *heartbeat* renews the session and answers the pings
//! that have arrived. But a ping may be behind requests that the node has no memory to read, and a client that keeps sending
//! requests sends none. Only then does the node send a ping reply that nobody asked for: aiozk reconnects on one, and Node's client
//! does not ping while frames arrive.

use crate::session::Session;
use crate::socket::FramedSocket;
use client::tree::{Tree, TreeError};
use futures_util::future::BoxFuture;
use service_host::Failure;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use zookeeper_wire::Response;

/// A request may follow a third of a timeout of silence, and then wait twice: to be read, and to be answered.
const HEARTBEATS_PER_TIMEOUT: u32 = 8;

/// For so many timeouts, a client counts as alive while the node has no room to read from it.
const UNREAD_TIMEOUTS_MAX: u32 = 4;

pub(crate) struct SessionLink<'a> {
    pub(crate) socket: FramedSocket<'a>,
    pub(crate) session: Session,
    /// While a frame is partly sent, a heartbeat only renews the session.
    pub(crate) is_within_frame: bool,
    tree: &'a Tree,
    /// Whether a decoded ping waits for its turn.
    pub(crate) has_queued_ping: bool,
    /// When a heartbeat last answered a ping.
    pub(crate) pinged_at: Instant,
    /// The last heartbeat, or the start of the step.
    beat_at: Instant,
}

/// How long nothing has passed in each direction.
struct LinkSilence {
    inbound: Duration,
    outbound: Duration,
    has_read_all: bool,
}

impl LinkSilence {
    fn is_client_dead(&self, timeout: Duration) -> bool {
        self.inbound >= timeout * if self.has_read_all { 1 } else { UNREAD_TIMEOUTS_MAX }
    }

    /// A client that pings at all has done so after a third of its timeout.
    fn needs_unasked_reply(&self, timeout: Duration) -> bool {
        !self.has_read_all || self.outbound >= timeout * 2 / 5
    }
}

trait HeartbeatSender: Send {
    fn due_at(&self) -> Instant;

    fn send(&mut self) -> BoxFuture<'_, Result<(), Failure>>;
}

impl<'a> SessionLink<'a> {
    pub(crate) fn new(socket: FramedSocket<'a>, session: Session, tree: &'a Tree) -> Self {
        let now = Instant::now();
        Self {
            socket,
            session,
            is_within_frame: false,
            tree,
            has_queued_ping: false,
            pinged_at: now,
            beat_at: now,
        }
    }

    pub(crate) async fn keep_alive(&mut self) -> Result<(), TreeError> {
        self.session.keep_alive(self.tree, &mut self.socket).await
    }

    /// Restarts the time to the next heartbeat, and returns the present. Short steps must not renew a silent client's session.
    pub(crate) fn begin_step(&mut self) -> Instant {
        self.beat_at = Instant::now();
        self.socket.alive_at = self.beat_at;
        self.beat_at
    }

    /// Runs `work`, with the heartbeats that are due before and during it.
    pub(crate) async fn wait<T>(&mut self, work: BoxFuture<'_, T>) -> Result<T, Failure> {
        with_heartbeats(self, work).await
    }
}

impl HeartbeatSender for SessionLink<'_> {
    fn due_at(&self) -> Instant {
        self.beat_at + self.session.timeout() / HEARTBEATS_PER_TIMEOUT
    }

    /// The renewal comes first, so a node that has lost its cluster keeps no client.
    fn send(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            if self.session.is_held() {
                let (has_read_all, timeout) = (self.socket.read_ahead()?, self.session.timeout());
                let (inbound, outbound) = (self.socket.alive_at.elapsed(), self.socket.sent_at.elapsed());
                let silence = LinkSilence { inbound, outbound, has_read_all };
                if silence.is_client_dead(timeout) {
                    return Err("the client was silent while its request waited".into());
                }
                if !self.socket.is_client_gone() {
                    self.keep_alive().await?;
                }
                if !self.is_within_frame {
                    if self.socket.answer_pings().await? {
                        self.pinged_at = Instant::now();
                    } else if self.has_queued_ping || silence.needs_unasked_reply(timeout) {
                        self.socket.send(Response::encode_heartbeat).await?;
                    }
                }
                self.socket.flush().await?;
            }
            self.beat_at = Instant::now();
            Ok(())
        })
    }
}

/// `work` goes on while a heartbeat waits for the client, because other connections may share it.
async fn with_heartbeats<T>(
    heartbeats: &mut dyn HeartbeatSender,
    mut work: BoxFuture<'_, T>,
) -> Result<T, Failure> {
    loop {
        let due_at = heartbeats.due_at();
        if due_at > Instant::now()
            && let Ok(output) = timeout_at(due_at, &mut work).await
        {
            return Ok(output);
        }
        let mut sending = heartbeats.send();
        tokio::select! {
            biased;
            output = &mut work => return sending.await.map(|()| output),
            sent = &mut sending => sent?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    /// A heartbeat is due a second after the last, and takes four.
    struct SlowClient {
        last: Instant,
        received: usize,
    }

    impl HeartbeatSender for SlowClient {
        fn due_at(&self) -> Instant {
            self.last + SECOND
        }

        fn send(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
            Box::pin(async move {
                sleep(4 * SECOND).await;
                (self.last, self.received) = (Instant::now(), self.received + 1);
                Ok(())
            })
        }
    }

    /// A client that pings gets no unasked reply, and a silent one is given up, even if its pings could be unread.
    #[test]
    fn silence_is_bounded() {
        for (seconds, has_read_all, expected) in [
            (11, true, (false, false)),
            (12, true, (true, false)),
            (30, true, (true, true)),
            (30, false, (true, false)),
            (120, false, (true, true)),
        ] {
            let silence = LinkSilence { inbound: SECOND * seconds, outbound: SECOND * seconds, has_read_all };
            assert_eq!(
                (silence.needs_unasked_reply(30 * SECOND), silence.is_client_dead(30 * SECOND)),
                expected
            );
        }
    }

    /// Only a long step has heartbeats, also if it never waits. They do not delay its work, and none is cut short.
    #[tokio::test(start_paused = true)]
    async fn heartbeats_accompany_a_long_step() {
        let start = Instant::now();
        let mut client = SlowClient { last: start, received: 0 };
        with_heartbeats(&mut client, async {}.boxed()).await.unwrap();
        assert_eq!(client.received, 0);
        let work = sleep(58 * SECOND).map(|()| start.elapsed().as_secs());
        assert_eq!((with_heartbeats(&mut client, work.boxed()).await.unwrap(), client.received), (58, 12));
        sleep(SECOND).await;
        with_heartbeats(&mut client, async {}.boxed()).await.unwrap();
        assert_eq!(client.received, 13);
    }
}
