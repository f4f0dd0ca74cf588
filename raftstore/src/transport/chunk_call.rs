//! Calls that carry file chunks, on a lane of their own so that they delay neither Raft nor forwarded requests.
//!
//! They are framed as other calls, with two differences. A caller waits for room instead of failing, because no other node can
//! take its chunk. And the body is written from where it is, without a copy.

use super::call::{CallError, decode_call_result};
use super::chunk_limits::{CHUNK_FRAME_BYTES_MAX, CHUNK_MESSAGE_BYTES_MAX, WINDOW_BYTES, WINDOW_CALLS};
use super::frame::HEADER;
use super::inbound::CallRejection;
use super::message::REQUEST_OVERHEAD;
use super::queue::LaneCallQueue;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

const _: () = assert!(HEADER + REQUEST_OVERHEAD + CHUNK_MESSAGE_BYTES_MAX <= CHUNK_FRAME_BYTES_MAX);

/// The pause before a call is sent again to a receiver that had no room.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(50);

/// Limits the chunk calls in flight to one peer. Callers get room in FIFO order.
pub(super) struct ChunkCallWindow {
    calls: Semaphore,
    bytes: Semaphore,
}

impl ChunkCallWindow {
    pub(super) fn new() -> Self {
        Self { calls: Semaphore::new(WINDOW_CALLS), bytes: Semaphore::new(WINDOW_BYTES) }
    }

    /// Sends one request and waits for its reply. Waiting for room counts towards `limit`.
    pub(super) async fn call(
        &self,
        queue: &Arc<LaneCallQueue>,
        service: u8,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        if body.len() > CHUNK_MESSAGE_BYTES_MAX {
            let why =
                format!("request is too large: {} bytes, at most {CHUNK_MESSAGE_BYTES_MAX}", body.len());
            return Err(CallError::NotDelivered(why));
        }
        let began = Instant::now();
        let remaining = || limit.saturating_sub(began.elapsed());
        let cost = u32::try_from(body.len()).expect("the length was checked");
        let room = async { (self.calls.acquire().await, self.bytes.acquire_many(cost).await) };
        let Ok((Ok(_call), Ok(_bytes))) = timeout(limit, room).await else {
            let why = format!("no room within {} ms: {}", limit.as_millis(), queue.name);
            return Err(CallError::NotDelivered(why));
        };
        loop {
            let call = queue.start_uncopied_request(service, remaining(), body.clone());
            let call = call.map_err(|failure| CallError::NotDelivered(failure.reason))?;
            match decode_call_result(call.wait_for_reply(remaining()).await) {
                Err(CallError::Refused(CallRejection::Overloaded(_))) if remaining() > OVERLOAD_PAUSE => {
                    sleep(OVERLOAD_PAUSE).await;
                }
                result => return result,
            }
        }
    }
}
