//! The limits of the chunk lane. They are part of the protocol, so that nodes with different settings still exchange chunks.

/// The largest body of a request or a reply on the chunk lane, in bytes.
pub const CHUNK_MESSAGE_BYTES_MAX: usize = (4 << 20) + (64 << 10);

/// Leaves room for the headers of the frame and the request.
pub(super) const CHUNK_FRAME_BYTES_MAX: usize = CHUNK_MESSAGE_BYTES_MAX + 64;

/// The most calls in flight to one peer, and the most bytes of their requests.
pub(super) const WINDOW_CALLS: usize = 32;
pub(super) const WINDOW_BYTES: usize = 8 * CHUNK_FRAME_BYTES_MAX;

/// The same for one connection at the receiver. They exceed the window, because a cancelled call leaves the window at once but
/// keeps running there. The number of calls also bounds the replies that wait to be written.
pub(super) const CHUNK_CALLS_IN_PROGRESS_MAX: usize = WINDOW_CALLS + 8;
pub(super) const CHUNK_BYTES_IN_PROGRESS_MAX: usize = WINDOW_BYTES + 2 * CHUNK_FRAME_BYTES_MAX;
