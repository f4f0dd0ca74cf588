//! Limits the bytes of appends in flight to one peer, for all groups together.
//!
//! A few groups whose replicas on that peer are stalled can fill the window. So part of it is reserved for streams with
//! nothing in flight and little to send: the other groups continue, one small request at a time.

use super::batch::CapacityPermit;
use futures_util::future::{BoxFuture, FutureExt};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The reserved fraction: one byte in this many.
const RESERVED_SHARE: usize = 8;

/// The largest frame that may use it.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// See the [module](self). Clones share the window.
#[derive(Clone, Debug)]
pub(crate) struct PeerAppendWindow {
    common: Arc<Semaphore>,
    common_bytes: usize,
    kept: Arc<Semaphore>,
    small_bytes_max: usize,
}

impl PeerAppendWindow {
    pub(crate) fn new(bytes: usize) -> Self {
        let kept_bytes = bytes / RESERVED_SHARE;
        let common_bytes = bytes - kept_bytes;
        Self {
            common: Arc::new(Semaphore::new(common_bytes)),
            common_bytes,
            kept: Arc::new(Semaphore::new(kept_bytes)),
            small_bytes_max: SMALL_BYTES_MAX.min(kept_bytes),
        }
    }

    /// Capacity for a frame, if it is free. None is free while another frame waits.
    pub(crate) fn try_acquire_capacity(&self, bytes: usize) -> Option<CapacityPermit> {
        self.common.clone().try_acquire_many_owned(u32::try_from(bytes).ok()?).ok().map(Arc::new)
    }

    /// Waits for capacity for a frame. One that is larger than the window is sent when little else is in flight.
    pub(crate) fn acquire_capacity(&self, bytes: usize) -> BoxFuture<'static, CapacityPermit> {
        acquire_byte_permits(self.common.clone(), bytes.min(self.common_bytes)).boxed()
    }

    /// Waits for `room` or for reserved capacity, whichever comes first; for the only in-flight frame of a stream.
    pub(crate) fn acquire_shared_or_reserved(
        &self,
        bytes: usize,
        room: BoxFuture<'static, CapacityPermit>,
    ) -> BoxFuture<'static, CapacityPermit> {
        if bytes > self.small_bytes_max {
            return room;
        }
        let kept = acquire_byte_permits(self.kept.clone(), bytes);
        async move {
            tokio::select! {
                biased;
                hold = room => hold,
                hold = kept => hold,
            }
        }
        .boxed()
    }
}

async fn acquire_byte_permits(room: Arc<Semaphore>, bytes: usize) -> CapacityPermit {
    let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
    Arc::new(room.acquire_many_owned(permits).await.expect("the window is never closed"))
}
