//! Looks at frames without taking them, to find a client's login.

use super::{ANONYMOUS_FRAME_BYTES_MAX, FramedSocket, HEADER_BYTES, REQUEST_COPIES, first_frame};
use bytes::BufMut;
use http_routes::UNCOUNTED_BYTES_MAX;
use service_host::Failure;
use tokio::io::AsyncReadExt;

const LOOKAHEAD_STEP_BYTES: usize = 8 << 10;

fn has_login_size(length: usize) -> bool {
    (HEADER_BYTES as usize..=ANONYMOUS_FRAME_BYTES_MAX).contains(&length)
}

impl FramedSocket<'_> {
    /// Whether the first frame is incomplete, and could be a login.
    pub(crate) fn may_await_login(&self) -> bool {
        !self.has_frame()
            && self
                .input
                .first_chunk()
                .is_none_or(|length| has_login_size(u32::from_be_bytes(*length) as usize))
    }

    /// The whole frame at `offset` with its length, and its opcode if it has the size of a login.
    pub(crate) fn peek_frame(&self, offset: usize) -> Option<(&[u8], Option<i32>)> {
        let frame = first_frame(&self.input[offset..])?;
        let opcode = has_login_size(frame.len() - size_of::<u32>())
            .then(|| i32::from_be_bytes([frame[8], frame[9], frame[10], frame[11]]));
        Some((frame, opcode))
    }

    /// Reserves for one more [`read_past_frames`](Self::read_past_frames). A client that is not admitted gets only free memory.
    pub(crate) fn reserve_lookahead(&mut self, bytes_max: usize) -> bool {
        let size = self.input.len() + LOOKAHEAD_STEP_BYTES;
        let missing = (REQUEST_COPIES * size).saturating_sub(self.memory.units());
        size <= UNCOUNTED_BYTES_MAX || size <= bytes_max && self.memory.grow_if_free(missing)
    }

    /// False at the end. Cancel-safe.
    pub(crate) async fn read_past_frames(&mut self) -> Result<bool, Failure> {
        let holder = self.connection.holder().clone();
        self.input.reserve(LOOKAHEAD_STEP_BYTES);
        let mut input = (&mut self.input).limit(LOOKAHEAD_STEP_BYTES);
        Ok(holder.upload().measure(self.connection.read_buf(&mut input)).await? > 0)
    }
}
