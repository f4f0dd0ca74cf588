//! Mends the `:authority` of etcd's Go client 3.5.0, which is in CoreDNS 1.8 and Kubernetes 1.22 among others.
//!
//! That client sends `#initially=[…]`. gRPC's servers ignore the field, but `h2` resets every such stream. So the value is overwritten
//! as it is read. Its encoded length stays, and it decodes to no more than before: the peer's HPACK table never outlasts ours.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE_BYTES: usize = 24;
const FRAME_HEAD_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x28;

/// The indexes of HPACK's static table (RFC 7541, appendix A).
const AUTHORITY: u8 = 1;
const LAST_PSEUDO_HEADER: u8 = 7;

/// In HPACK's Huffman code, `#` is `FF A`, `+a` is `FF 63`, and `X` is `FC` (appendix B).
const HUFFMAN_HASH: [u8; 2] = [0xFF, 0xA0];
const HUFFMAN_REPLACEMENT: u8 = 0x63;
const HUFFMAN_FILLER: u8 = 0xFC;

/// The server's side of an HTTP/2 connection, from its first byte.
pub(crate) struct AuthorityMendingStream<S> {
    socket: S,
    scanner: Http2FrameScanner,
}

pub(crate) struct Http2FrameScanner {
    head: Vec<u8>,
    payload_left: usize,
    field: HpackFieldState,
}

/// Where the scanner is among the pseudo-headers at the start of a frame.
#[derive(Clone, Copy)]
enum HpackFieldState {
    Start,
    /// The further bytes of an index or of a table size.
    Number,
    Length {
        is_authority: bool,
    },
    LongLength {
        value: HpackValueState,
        shift: u32,
    },
    Value(HpackValueState),
    /// The rest of the frame does not matter.
    Done,
}

#[derive(Clone, Copy)]
struct HpackValueState {
    left: usize,
    is_huffman: bool,
    step: MendingStep,
}

#[derive(Clone, Copy)]
enum MendingStep {
    FirstByte,
    SecondByte,
    Fill,
    Keep,
}

impl<S> AuthorityMendingStream<S> {
    pub(crate) fn new(socket: S) -> Self {
        Self { socket, scanner: Http2FrameScanner::new() }
    }
}

impl Http2FrameScanner {
    pub(crate) fn new() -> Self {
        Self { head: Vec::new(), payload_left: PREFACE_BYTES, field: HpackFieldState::Done }
    }

    pub(crate) fn mend(&mut self, mut bytes: &mut [u8]) {
        while let Some(byte) = bytes.first_mut() {
            let length = match (self.payload_left, self.field) {
                (0, _) => {
                    self.push_head(*byte);
                    bytes = &mut bytes[1..];
                    continue;
                }
                (left, HpackFieldState::Done) => left.min(bytes.len()),
                (_, field) => {
                    self.field = field.next(byte);
                    1
                }
            };
            self.payload_left -= length;
            bytes = &mut bytes[length..];
        }
    }

    fn push_head(&mut self, byte: u8) {
        self.head.push(byte);
        if let Some(&[high, middle, low, kind, flags, ..]) = self.head.first_chunk::<FRAME_HEAD_BYTES>() {
            self.payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
            let has_fields = kind == HEADERS_FRAME && flags & PADDED_OR_PRIORITY == 0;
            self.field = if has_fields { HpackFieldState::Start } else { HpackFieldState::Done };
            self.head.clear();
        }
    }
}

impl HpackFieldState {
    fn next(self, byte: &mut u8) -> Self {
        let (has_top_bit, low_bits) = (*byte >= 0x80, usize::from(*byte & 0x7F));
        match self {
            Self::Start => match (*byte, *byte & 0x3F) {
                (0xFF | 0x3F, _) => Self::Number,
                (0x80.. | 0x20..0x3F, _) => Self::Start,
                (_, name @ AUTHORITY..=LAST_PSEUDO_HEADER) => {
                    Self::Length { is_authority: name == AUTHORITY }
                }
                _ => Self::Done,
            },
            Self::Number if has_top_bit => self,
            Self::Number => Self::Start,
            Self::Length { is_authority } => {
                let step = if is_authority { MendingStep::FirstByte } else { MendingStep::Keep };
                let value = HpackValueState { left: low_bits, is_huffman: has_top_bit, step };
                if low_bits == 0x7F { Self::LongLength { value, shift: 0 } } else { value.or_next_field() }
            }
            Self::LongLength { shift: 21.., .. } | Self::Done => Self::Done,
            Self::LongLength { mut value, shift } => {
                value.left += low_bits << shift;
                if has_top_bit { Self::LongLength { value, shift: shift + 7 } } else { Self::Value(value) }
            }
            Self::Value(value) => {
                HpackValueState { left: value.left - 1, step: value.mend(byte), ..value }.or_next_field()
            }
        }
    }
}

impl HpackValueState {
    fn or_next_field(self) -> HpackFieldState {
        if self.left == 0 { HpackFieldState::Start } else { HpackFieldState::Value(self) }
    }

    fn mend(self, byte: &mut u8) -> MendingStep {
        *byte = match (self.step, self.is_huffman) {
            (MendingStep::FirstByte, true) if *byte == HUFFMAN_HASH[0] => return MendingStep::SecondByte,
            (MendingStep::SecondByte, _) if *byte & 0xF0 == HUFFMAN_HASH[1] => HUFFMAN_REPLACEMENT,
            (MendingStep::FirstByte, false) if *byte == b'#' => b'X',
            (MendingStep::Fill, false) => b'X',
            (MendingStep::Fill, true) => HUFFMAN_FILLER,
            _ => return MendingStep::Keep,
        };
        MendingStep::Fill
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityMendingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.scanner.mend(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityMendingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only an authority that begins with `#` changes, and only in a frame of headers, however the stream is cut.
    #[test]
    fn only_the_bad_authority_changes() {
        let stream = |authority: &[u8]| {
            let fields = [b"\x3f\xe1\x1f\x83\xff\x01\x45\x02#/\x41", authority, b"\x5f\x01#"].concat();
            let data = b"\0\0\x03\0\0\0\0\0\x01\x41\x01#";
            [&[1; PREFACE_BYTES][..], &[0, 0, fields.len() as u8, 1, 4, 0, 0, 0, 1], &fields, data].concat()
        };
        let long = |byte| [&[0x7F, 3][..], &[byte; 130]].concat();
        for (sent, mended) in [
            (&b"\x03#a["[..], &b"\x03XXX"[..]),
            (b"\x84\xff\xa3\x54\x64", b"\x84\xff\x63\xfc\xfc"),
            (&long(b'#'), &long(b'X')),
            (b"\x03a#b", b"\x03a#b"),
            (b"\x83\xff\xdd\xc0", b"\x83\xff\xdd\xc0"),
        ] {
            for piece_bytes in [1, 7, usize::MAX] {
                let (mut bytes, mut scanner) = (stream(sent), Http2FrameScanner::new());
                bytes.chunks_mut(piece_bytes).for_each(|piece| scanner.mend(piece));
                assert_eq!(bytes, stream(mended));
            }
        }
    }
}
