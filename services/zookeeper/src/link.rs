//! A connection's socket and session, which both stay alive while a request waits.
//!
//! A client gives up after two thirds of its timeout without a frame. Answering its pings early would not do: they may be behind
//! requests that the node has no memory to read, and a client that keeps sending requests sends none. So the node sends
//! *heartbeats*, ping replies that nobody asked for. Clients handle that xid apart from the order of their requests.

use crate::session::Session;
use crate::socket::FramedSocket;
use client::tree::{Tree, TreeError};
use futures_util::future::BoxFuture;
use service_host::Failure;
use tokio::time::{Instant, timeout_at};
use zookeeper_wire::Response;

/// A request may follow a third of a timeout of silence, and then wait twice: to be read, and to be answered.
const HEARTBEATS_PER_TIMEOUT: u32 = 8;

pub(crate) struct SessionLink<'a> {
    pub(crate) socket: FramedSocket<'a>,
    pub(crate) session: Session,
    /// While a frame is partly sent, a heartbeat only renews the session.
    pub(crate) is_within_frame: bool,
    tree: &'a Tree,
    step_began: Instant,
}

trait Heartbeats: Send {
    fn due_at(&self) -> Instant;

    fn send(&mut self) -> BoxFuture<'_, Result<(), Failure>>;
}

impl<'a> SessionLink<'a> {
    pub(crate) fn new(socket: FramedSocket<'a>, session: Session, tree: &'a Tree) -> Self {
        Self { socket, session, is_within_frame: false, tree, step_began: Instant::now() }
    }

    pub(crate) async fn keep_alive(&mut self) -> Result<(), TreeError> {
        self.session.keep_alive(self.tree, &mut self.socket).await
    }

    /// Restarts the time to the next heartbeat, and returns the present. Short steps must not renew a silent client's session.
    pub(crate) fn begin_step(&mut self) -> Instant {
        self.step_began = Instant::now();
        self.step_began
    }

    /// Runs `work`, with the heartbeats that are due before and during it.
    pub(crate) async fn wait<T>(&mut self, work: BoxFuture<'_, T>) -> Result<T, Failure> {
        with_heartbeats(self, work).await
    }
}

impl Heartbeats for SessionLink<'_> {
    fn due_at(&self) -> Instant {
        self.step_began + self.session.timeout() / HEARTBEATS_PER_TIMEOUT
    }

    /// The renewal comes first, so a node that has lost its cluster keeps no client.
    fn send(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            if self.session.is_held() {
                self.keep_alive().await?;
                if !self.is_within_frame {
                    self.socket.send(Response::encode_heartbeat).await?;
                }
                self.socket.flush().await?;
            }
            self.begin_step();
            Ok(())
        })
    }
}

/// `work` goes on while a heartbeat waits for the client, because other connections may share it.
async fn with_heartbeats<T>(
    heartbeats: &mut dyn Heartbeats,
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
    use std::time::Duration;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    /// A heartbeat is due a second after the last, and takes four.
    struct SlowClient {
        last: Instant,
        received: usize,
    }

    impl Heartbeats for SlowClient {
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
