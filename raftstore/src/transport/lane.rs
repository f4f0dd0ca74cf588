//! A lane: the one connection to a peer for one kind of traffic, opened on demand and reopened when it fails.
//!
//! Owns the connection and its reconnect backoff. Every failed attempt, and every connection that ended before it carried a
//! reply, is followed by a backoff that doubles up to a bound, with jitter. So a dead peer costs a few attempts a second,
//! and one that returns is found as soon as it connects itself, and within [`TransportConfig::reconnect_ms_max`].
//!
//! A peer can vanish silently (power loss, partition). While a reply is outstanding, the lane sends a ping after half a
//! silence timeout without a byte, and drops the connection after a whole one: TCP alone would wait for minutes, and after a
//! partition heals it may stall as long again as the partition lasted.

use super::batch;
use super::config::TransportConfig;
use super::dial::{PeerConnection, dial};
use super::frame::{FrameError, FrameKind, FrameReader, HEADER, ReceivedFrame};
use super::handshake::HelloMessage;
use super::handshake_error::HandshakeError;
use super::lane_kind::LaneKind;
use super::local::LocalNodeContext;
use super::queue::LaneCallQueue;
use super::stats::add_to_counter;
use crate::network::Stream;
use crate::runtime::poll_on_wake::PollOnWake;
use crate::runtime::timer_grid::{sleep_aligned, sleep_to_nearest_line};
use common::backoff::{Backoff, jitter};
use proto::{GroupId, NodeId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::ReadHalf;
use tokio::task::JoinHandle;

/// One connection to a peer, with its queue and task; the task ends on drop.
pub(crate) struct PeerLane {
    pub(crate) queue: Arc<LaneCallQueue>,
    task: JoinHandle<()>,
}

impl PeerLane {
    pub(crate) fn start_lane(local: Arc<LocalNodeContext>, kind: LaneKind, peer: NodeId) -> Self {
        let name = format!("{peer} {}", kind.name());
        let queue = LaneCallQueue::new(kind, name, &local.config, local.counters.clone(), local.ids.clone());
        let queue = Arc::new(queue);
        let driver = LaneConnectionTask { local, peer, queue: queue.clone() };
        Self { queue, task: common::task::spawn(driver.run_reconnect_loop()) }
    }

    /// Fails everything queued and ends the task.
    pub(crate) async fn shut_down(mut self) {
        self.queue.close_and_fail_calls();
        self.task.abort();
        if let Err(error) = (&mut self.task).await
            && error.is_panic()
        {
            tracing::error!(lane = %self.queue.name, "lane's task panicked: {error}");
        }
    }
}

impl Drop for PeerLane {
    fn drop(&mut self) {
        self.queue.close_and_fail_calls();
        self.task.abort();
    }
}

struct LaneConnectionTask {
    local: Arc<LocalNodeContext>,
    peer: NodeId,
    queue: Arc<LaneCallQueue>,
}

impl LaneConnectionTask {
    async fn run_reconnect_loop(self) {
        let TransportConfig { reconnect_ms_min, reconnect_ms_max, .. } = *self.local.config;
        let mut backoff =
            Backoff::new(Duration::from_millis(reconnect_ms_min), Duration::from_millis(reconnect_ms_max));
        loop {
            while !self.queue.has_frames() {
                self.queue.wake.notified().await;
            }
            let address = self.local.addresses.next_address(self.peer);
            if let Ok(connection) = self.connect(&address).await {
                let (reason, answered) = self.drive_connection(connection).await;
                self.queue.fail_sent_calls(&reason);
                if answered {
                    backoff.reset();
                    continue;
                }
            }
            tokio::select! {
                biased;
                () = self.local.reachability.wait_for_peer(self.peer) => backoff.reset(),
                () = tokio::time::sleep(jitter(backoff.next_delay(), &mut crate::random())) => {}
            }
        }
    }

    async fn connect(&self, address: &str) -> Result<PeerConnection, HandshakeError> {
        let hello = HelloMessage::new(&self.local, self.queue.kind, self.peer);
        let dialled = dial(&self.local, address, &hello).await;
        let counters = self.queue.lane_counters();
        match &dialled {
            Ok(_) => {
                add_to_counter(&counters.connects, 1);
                self.queue.on_connected();
                self.local.addresses.record_success(self.peer, address);
                self.local.reachability.record_connected(self.peer, address);
            }
            Err(error) => {
                add_to_counter(&counters.connect_failures, 1);
                self.queue.fail_frontend_calls(&error.to_string());
                self.local.addresses.record_failure(self.peer, address);
                self.local.reachability.record_connect_failure(self.peer, address, error);
                if matches!(error, HandshakeError::Refused(why) if why.is_other_cluster_id()) {
                    self.local.identity.record_foreign_node(self.peer, address);
                }
            }
        }
        let mut connection = dialled?;
        connection.reader.set_lane(self.queue.kind, &self.local.config);
        Ok(connection)
    }

    /// Uses the connection until it ends; returns why, and whether it ever carried a reply.
    async fn drive_connection(&self, connection: PeerConnection) -> (String, bool) {
        let PeerConnection { mut reader, mut writer, claim, .. } = connection;
        let received = reader.received_counter();
        let answered = AtomicBool::new(false);
        let write_bytes = self.local.config.write_bytes;
        let queue = &self.queue;
        let write = batch::write_batches(&mut writer, &queue.wake, queue.lane_counters(), write_bytes, |b| {
            queue.fill_batch(b)
        });
        let reason = tokio::select! {
            biased;
            error = write => format!("connection lost: {error}"),
            reason = read_replies(&mut reader, queue, &answered) => reason,
            reason = PollOnWake::new(monitor_liveness(&self.local.config, queue, &received)) => reason,
            reason = PollOnWake::new(self.local.identity.wait_until_foreign(claim)) => reason,
        };
        add_to_counter(&queue.lane_counters().connections_lost, 1);
        tracing::debug!(node = %self.local.node, lane = %queue.name, "{reason}");
        (reason, answered.into_inner())
    }
}

/// Delivers replies until the connection ends.
async fn read_replies(
    reader: &mut FrameReader<ReadHalf<Box<dyn Stream>>>,
    queue: &LaneCallQueue,
    answered: &AtomicBool,
) -> String {
    loop {
        let frame = match reader.next().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return "connection closed by the peer".to_owned(),
            Err(error @ FrameError::Io(_)) => return error.to_string(),
            Err(error) => {
                tracing::warn!(lane = %queue.name, "peer sent bad bytes: {error}");
                return error.to_string();
            }
        };
        let counters = queue.lane_counters();
        add_to_counter(&counters.frames_received, 1);
        add_to_counter(&counters.bytes_received, (HEADER + frame.payload.len()) as u64);
        if frame.kind == FrameKind::Pong {
            continue;
        }
        if let Err(why) = deliver_reply(queue, frame, answered) {
            tracing::warn!(lane = %queue.name, "{why}");
            return why.to_owned();
        }
    }
}

fn deliver_reply(
    queue: &LaneCallQueue,
    frame: ReceivedFrame,
    answered: &AtomicBool,
) -> Result<(), &'static str> {
    answered.store(true, Ordering::Relaxed);
    queue.deliver_reply(frame)
}

/// Returns when the peer has been silent for too long while a reply is outstanding, or after the idle timeout.
async fn monitor_liveness(config: &TransportConfig, queue: &LaneCallQueue, received: &AtomicU64) -> String {
    let tick = config.silence_timeout() / 4;
    // Start counting on a line of the grid, so that all rounds are equally long.
    sleep_aligned(tick).await;
    let (mut received_count, mut silent, mut idle) =
        (received.load(Ordering::Relaxed), 0_u32, Duration::ZERO);
    loop {
        sleep_to_nearest_line(tick).await;
        let before = std::mem::replace(&mut received_count, received.load(Ordering::Relaxed));
        let due = queue.is_awaiting_reply();
        idle =
            if due || received_count != before || queue.has_frames() { Duration::ZERO } else { idle + tick };
        silent = if due && received_count == before { silent + 1 } else { 0 };
        if idle >= config.idle_timeout() {
            return "connection was idle".to_owned();
        }
        match silent {
            2 => queue.send_control_frame(FrameKind::Ping, GroupId(0), 0),
            4.. => return format!("peer was silent for {} ms", config.silence_timeout_ms),
            _ => {}
        }
    }
}
