//! Decides when an append stream has stalled.
//!
//! On a narrow link one entry can take longer than the progress timeout, and would be sent again for ever. So after half the
//! timeout without a reply, an **echo** is queued behind it, which the peer answers without its replica. The second half counts
//! from that answer. A peer that receives nothing at all loses its connection; see [`lane`](super::lane).

use super::frame::FrameKind;
use super::message::{REQUEST_OVERHEAD, encode_service_request};
use super::queue::LaneCallQueue;
use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use proto::GroupId;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// The service that echoes call: a node heartbeat, which does nothing without groups.
pub(crate) const ECHO_SERVICE: u8 = 6;

/// A full window takes this long at 14 kB/s.
const ECHO_TIMEOUT: Duration = Duration::from_secs(600);

/// See the [module](self).
pub(super) struct ProgressTimer {
    queue: Arc<LaneCallQueue>,
    half_timeout: Duration,
    /// When the current half began.
    since: Instant,
    phase: Phase,
    /// Fires at or before the end of that half; reset only when it fires.
    alarm: Pin<Box<Sleep>>,
}

enum Phase {
    FirstHalf,
    Echo(BoxFuture<'static, ()>),
    SecondHalf,
}

impl ProgressTimer {
    pub(super) fn new(queue: Arc<LaneCallQueue>, timeout: Duration) -> Self {
        let half_timeout = timeout / 2;
        Self {
            queue,
            half_timeout,
            since: Instant::now(),
            phase: Phase::FirstHalf,
            alarm: Box::pin(sleep(half_timeout)),
        }
    }

    /// Starts over: a reply has arrived, or one has become outstanding.
    pub(super) fn restart(&mut self, now: Instant) {
        (self.since, self.phase) = (now, Phase::FirstHalf);
    }

    /// Resolves with the time that was waited at least. Dropping the future loses nothing.
    pub(super) async fn wait_for_stall(&mut self) -> Duration {
        loop {
            if let Phase::Echo(echo) = &mut self.phase {
                echo.await;
                (self.since, self.phase) = (Instant::now(), Phase::SecondHalf);
            }
            self.alarm.as_mut().await;
            let deadline = self.since + self.half_timeout;
            if Instant::now() < deadline {
                self.alarm.as_mut().reset(deadline);
            } else if matches!(self.phase, Phase::SecondHalf) {
                return 2 * self.half_timeout;
            } else if self.queue.is_connected() {
                self.phase = Phase::Echo(send_echo(self.queue.clone()).boxed());
            } else {
                (self.since, self.phase) = (deadline, Phase::SecondHalf);
            }
        }
    }
}

/// Resolves once the peer has received all that the lane holds now, or never will.
async fn send_echo(queue: Arc<LaneCallQueue>) {
    let put = |into: &mut Vec<u8>| encode_service_request(into, ECHO_SERVICE, u32::MAX, &Bytes::new());
    let answered = async {
        queue
            .start_call(FrameKind::Request, GroupId(0), REQUEST_OVERHEAD, put)?
            .wait_for_reply(ECHO_TIMEOUT)
            .await
    };
    if let Err(error) = answered.await {
        tracing::debug!(lane = %queue.name, %error, "an echo was not answered");
    }
}
