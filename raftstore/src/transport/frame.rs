//! The wire format's frame: a fixed header, then a payload.
//!
//! ```text
//! length u32 · bytes after this field
//! crc    u32 · CRC-32 of all that follows it
//! version u8 · kind u8 · group u64 · id u64 · payload        (group: a replica's mailbox)
//! ```
//!
//! Integers are little-endian. TCP's own checksum misses about one damaged segment in 65,536, and a follower stores what it
//! receives under a fresh checksum: without this CRC a bit flipped in transit would become durable and look valid.
//!
//! A length is checked against the lane's bound before anything is allocated for it, and memory then grows only
//! with the bytes that really arrive (on the chunk lane in one step). Bad bytes end the connection, never the process.

use super::config::TransportConfig;
use super::lane_kind::LaneKind;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use proto::GroupId;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The version of this layout, and permanently that of the handshake frames (see [`super::handshake`]).
const VERSION: u8 = 1;

/// Length, CRC, version, kind, group and id.
pub(crate) const HEADER: usize = 4 + 4 + 1 + 1 + 8 + 8;

/// The bytes that the length field counts in addition to the payload.
const COUNTED: usize = HEADER - 4;

/// The first bytes of an HTTP request or response.
const HTTP: [&[u8; 4]; 8] = [b"HTTP", b"GET ", b"PUT ", b"POST", b"HEAD", b"DELE", b"PATC", b"OPTI"];

/// The first bytes of a TLS handshake of any version.
const TLS: &[u8; 2] = &[0x16, 3];

/// The most memory that a length alone, without its bytes, makes a reader reserve.
const RESERVE_BYTES: usize = 64 << 10;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $byte:literal,)*) => {
        /// A frame's message type.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum FrameKind { $($(#[$doc])* $name = $byte,)* }

        impl FrameKind {
            fn from_byte(byte: u8) -> Option<Self> {
                match byte { $($byte => Some(Self::$name),)* _ => None }
            }
        }
    };
}

kinds! {
    /// First on a connection, from its maker.
    Hello = 1,
    /// The reply that accepts the connection.
    Welcome = 2,
    /// The answer: not here, with the reason; the connection ends.
    Refused = 3,
    /// A liveness probe.
    Ping = 4,
    /// The reply to a ping. Also sent unprompted while data arrives and no reply goes out.
    Pong = 5,
    /// One append of the stream `id`; the first opens it.
    Append = 16,
    /// The answer to one append of the stream `id`.
    Appended = 17,
    /// The stream `id` has ended, with a reason if the receiver sends this frame.
    End = 18,
    /// A lone append.
    Heartbeat = 32,
    /// A request for a vote.
    Vote = 33,
    /// A pre-vote request.
    PreVote = 34,
    /// Asks a voter to lead.
    TransferLeader = 35,
    /// The snapshot transfer `id` begins: vote and meta.
    SnapshotBegin = 48,
    /// One chunk of it.
    SnapshotPiece = 49,
    /// All chunks were sent: install.
    SnapshotEnd = 50,
    /// Reports how much of the snapshot was received, or that installation continues.
    SnapshotProgress = 51,
    /// The stream `id` begins or continues a snapshot transfer that outlives its connection. From format level 5 on.
    SnapshotResume = 52,
    /// A request for a service.
    Request = 64,
    /// The reply to the call `id`.
    Reply = 80,
    /// `id` was not executed, with the reason.
    Failed = 81,
}

/// One past the highest kind, for tables of counters.
pub(crate) const KINDS: usize = 82;

/// A frame as received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedFrame {
    pub(crate) kind: FrameKind,
    /// The mailbox of the replica that is meant (see [`crate::types::ReplicaIncarnationId::frame_group_address`]), not the group's own id; 0
    /// for none.
    pub(crate) group: GroupId,
    /// The call, stream or transfer, chosen by the maker of the connection; 0 for none.
    pub(crate) id: u64,
    /// Shares memory with what arrived beside it.
    pub(crate) payload: Bytes,
}

/// The bytes of a frame whose payload `put` writes.
pub(crate) fn encode_frame(
    kind: FrameKind,
    group: GroupId,
    id: u64,
    capacity: usize,
    put: impl FnOnce(&mut Vec<u8>),
) -> Bytes {
    encode_frame_head(kind, group, id, capacity, put, &[])
}

/// The first bytes of a frame whose payload is what `put` writes, followed by `tail`. The caller sends `tail` after them.
pub(crate) fn encode_frame_head(
    kind: FrameKind,
    group: GroupId,
    id: u64,
    capacity: usize,
    put: impl FnOnce(&mut Vec<u8>),
    tail: &[u8],
) -> Bytes {
    let mut bytes = Vec::with_capacity(HEADER + capacity);
    bytes.put_u64_le(0);
    bytes.put_u8(VERSION);
    bytes.put_u8(kind as u8);
    bytes.put_u64_le(group.0);
    bytes.put_u64_le(id);
    put(&mut bytes);
    let length = u32::try_from(bytes.len() - 4 + tail.len())
        .expect("senders hold frames below the lane's bound, far below 4 GiB");
    let mut crc = crc32fast::Hasher::new();
    crc.update(&bytes[8..]);
    if !tail.is_empty() {
        crc.update(tail);
    }
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    bytes[4..8].copy_from_slice(&crc.finalize().to_le_bytes());
    Bytes::from(bytes)
}

/// Why no further frames can be read from a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("connection ended inside a frame")]
    Cut,
    #[error("frame is too large: {length} bytes, at most {max}")]
    TooLarge { length: usize, max: usize },
    #[error("frame is too short: {0} bytes")]
    TooShort(usize),
    #[error("frame does not match its checksum")]
    Checksum,
    #[error("frame has format version {0}, this build reads {VERSION}")]
    Version(u8),
    #[error("frame has unknown kind {0}")]
    Kind(u8),
    #[error("it speaks HTTP, as clients and their addresses do")]
    Http,
    #[error("it encrypts, and this node does not: see tls.mode on both")]
    Tls,
}

/// Reads frames from a byte stream.
pub(crate) struct FrameReader<R> {
    from: R,
    buffer: BytesMut,
    /// The largest frame to accept, header included.
    bytes_max: usize,
    /// Whether a large frame gets all its memory once its first bytes have arrived, which saves copying it as it grows.
    preallocates: bool,
    /// Total bytes read; shared with the task that checks the connection's liveness.
    received_counter: Arc<AtomicU64>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(from: R, bytes_max: usize) -> Self {
        Self {
            from,
            buffer: BytesMut::new(),
            bytes_max,
            preallocates: false,
            received_counter: Arc::default(),
        }
    }

    /// Counts the bytes read so far.
    pub(crate) fn received_counter(&self) -> Arc<AtomicU64> {
        self.received_counter.clone()
    }

    /// Accepts the frames of `lane` from now on; before the handshake only small ones pass.
    pub(crate) fn set_lane(&mut self, lane: LaneKind, config: &TransportConfig) {
        self.bytes_max = lane.frame_bytes_max(config);
        self.preallocates = lane == LaneKind::Chunks;
    }

    /// The next frame; `None` where the stream ended between frames. Dropping the future loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Option<ReceivedFrame>, FrameError> {
        loop {
            let missing = match self.take_buffered_frame()? {
                Ok(frame) => return Ok(Some(frame)),
                Err(missing) => missing,
            };
            // Without preallocation the buffer at most doubles, and has room for the frames that usually follow at once.
            let reserve = match self.preallocates && self.buffer.len() >= RESERVE_BYTES {
                true => missing,
                false => missing.min(self.buffer.len()).max(RESERVE_BYTES),
            };
            if !self.fill_buffer(reserve).await? {
                return if self.buffer.is_empty() { Ok(None) } else { Err(FrameError::Cut) };
            }
        }
    }

    /// Waits for the first byte of the next frame; `false` if the stream ends first. Dropping the future loses nothing.
    pub(crate) async fn wait_for_data(&mut self) -> io::Result<bool> {
        Ok(!self.buffer.is_empty() || self.fill_buffer(RESERVE_BYTES).await?)
    }

    /// Whether any byte has arrived.
    pub(crate) fn has_received(&self) -> bool {
        self.received_counter.load(Ordering::Relaxed) > 0
    }

    /// Reads what has arrived; `false` at the end of the stream.
    async fn fill_buffer(&mut self, reserve: usize) -> io::Result<bool> {
        // Earlier frames may still share the buffer, and then reserving allocates a new one.
        if !self.buffer.is_empty() || self.buffer.capacity() < RESERVE_BYTES / 2 {
            self.buffer.reserve(reserve);
        }
        let read = self.from.read_buf(&mut self.buffer).await?;
        self.received_counter.fetch_add(read as u64, Ordering::Relaxed);
        Ok(read > 0)
    }

    /// A complete buffered frame, or the number of bytes to reserve.
    fn take_buffered_frame(&mut self) -> Result<Result<ReceivedFrame, usize>, FrameError> {
        let Some(length) = self.buffer.first_chunk::<4>() else {
            return Ok(Err(RESERVE_BYTES));
        };
        let length = u32::from_le_bytes(*length) as usize;
        if length > self.bytes_max - 4 {
            // As a length each of these words is beyond any bound.
            if HTTP.iter().any(|word| self.buffer.starts_with(*word)) {
                return Err(FrameError::Http);
            }
            if self.buffer.starts_with(TLS) {
                return Err(FrameError::Tls);
            }
            return Err(FrameError::TooLarge { length: length.saturating_add(4), max: self.bytes_max });
        }
        if length < COUNTED {
            return Err(FrameError::TooShort(length + 4));
        }
        if self.buffer.len() < 4 + length {
            return Ok(Err(4 + length - self.buffer.len()));
        }
        self.buffer.advance(4);
        decode_frame(self.buffer.split_to(length).freeze()).map(Ok)
    }
}

/// A frame without its length.
pub(super) fn decode_frame(mut bytes: Bytes) -> Result<ReceivedFrame, FrameError> {
    let crc = bytes.get_u32_le();
    if crc32fast::hash(&bytes) != crc {
        return Err(FrameError::Checksum);
    }
    let version = bytes.get_u8();
    if version != VERSION {
        return Err(FrameError::Version(version));
    }
    let kind = bytes.get_u8();
    let kind = FrameKind::from_byte(kind).ok_or(FrameError::Kind(kind))?;
    let group = GroupId(bytes.get_u64_le());
    let id = bytes.get_u64_le();
    Ok(ReceivedFrame { kind, group, id, payload: bytes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    async fn read_all(bytes: &[u8], bytes_max: usize) -> Result<Vec<ReceivedFrame>, FrameError> {
        let mut reader = FrameReader::new(bytes, bytes_max);
        let mut frames = Vec::new();
        while let Some(frame) = reader.next().await? {
            frames.push(frame);
        }
        Ok(frames)
    }

    fn abc() -> Bytes {
        encode_frame(FrameKind::Append, GroupId(3), 258, 3, |into| into.put_slice(b"abc"))
    }

    /// The layout does not drift.
    #[test]
    fn golden_bytes() {
        let want: &[u8] = &[
            25, 0, 0, 0, 182, 33, 133, 224, 1, 16, 3, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, b'a',
            b'b', b'c',
        ];
        assert_eq!(&abc()[8..], &want[8..]);
        assert_eq!(crc32fast::hash(&want[8..]).to_le_bytes(), want[4..8]);
        assert_eq!(&abc()[..], want);
    }

    /// Frames that arrive together come out one by one, and what follows a cut is an error.
    #[tokio::test]
    async fn frames_come_back() {
        let frame = ReceivedFrame {
            kind: FrameKind::Append,
            group: GroupId(3),
            id: 258,
            payload: Bytes::from_static(b"abc"),
        };
        let twice = [abc(), abc()].concat();
        assert_eq!(read_all(&twice, 64).await.unwrap(), [frame.clone(), frame]);
        for cut in 1..abc().len() {
            assert!(matches!(read_all(&abc()[..cut], 64).await, Err(FrameError::Cut)), "cut at {cut}");
        }
    }

    /// A length beyond the bound is refused although none of its bytes has come, and one within the bound
    /// reserves no more than a small part of what it claims.
    #[tokio::test]
    async fn lengths_do_not_allocate() {
        let claims = |length: u32| length.to_le_bytes();
        assert!(matches!(
            read_all(&claims(u32::MAX), 1 << 20).await,
            Err(FrameError::TooLarge { max: 0x10_0000, .. })
        ));
        let claim = claims(8 << 20);
        let mut reader = FrameReader::new(&claim[..], 16 << 20);
        assert!(matches!(reader.next().await, Err(FrameError::Cut)));
        assert!(reader.buffer.capacity() <= 3 * RESERVE_BYTES, "{}", reader.buffer.capacity());
    }

    /// Each corrupt field produces a distinct error.
    #[tokio::test]
    async fn damage_is_named() {
        let with = |at: usize, byte: u8, reseal: bool| {
            let mut bytes = abc().to_vec();
            bytes[at] = byte;
            if reseal {
                let crc = crc32fast::hash(&bytes[8..]);
                bytes[4..8].copy_from_slice(&crc.to_le_bytes());
            }
            bytes
        };
        assert!(matches!(read_all(&with(0, 3, false), 64).await, Err(FrameError::TooShort(7))));
        assert!(matches!(read_all(&with(28, b'x', false), 64).await, Err(FrameError::Checksum)));
        assert!(matches!(read_all(&with(8, 9, true), 64).await, Err(FrameError::Version(9))));
        assert!(matches!(read_all(&with(9, 255, true), 64).await, Err(FrameError::Kind(255))));
        assert!(matches!(read_all(b"HTTP/1.1 400 Bad Request", 64).await, Err(FrameError::Http)));
        assert!(matches!(read_all(b"GET / HTTP/1.1", 64).await, Err(FrameError::Http)));
        assert!(matches!(read_all(&[0x16, 3, 1, 5, 0x1a, 1], 64).await, Err(FrameError::Tls)));
    }

    proptest! {
        /// Hostile bytes give frames that encode back to themselves, or an error; never a panic.
        #[test]
        fn arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            if let Ok(frames) = runtime.block_on(read_all(&bytes, 100)) {
                let again: Vec<Bytes> = frames
                    .iter()
                    .map(|frame| encode_frame(frame.kind, frame.group, frame.id, 0, |into| into.put_slice(&frame.payload)))
                    .collect();
                prop_assert_eq!(again.concat(), bytes);
            }
        }
    }
}
