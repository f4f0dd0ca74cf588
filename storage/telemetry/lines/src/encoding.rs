//! The primitives of the stored formats: LEB128 integers, bincode records and zstd frames. Bad bytes are errors, never panics.

use bincode::{Decode, Encode};
use common::varint;
use proto::{Code, Error};
use std::fmt::Display;
use std::ops::Range;

/// The first byte of every payload and summary.
pub(crate) const FORMAT_VERSION: u8 = 1;

/// Far above what a seal writes, so that a damaged length cannot exhaust memory.
const DECODED_BYTES_MAX: usize = 256 << 20;

/// The error for stored bytes that do not follow their format.
pub(crate) fn malformed(detail: impl Display) -> Error {
    Error::new(Code::Internal, format!("cannot decode stored log lines: {detail}"))
}

/// Writes a difference in zigzag form, so that small negative ones are short too.
pub(crate) fn write_delta(out: &mut Vec<u8>, delta: i64) {
    varint::write(out, varint::zigzag(delta));
}

pub(crate) fn write_record(out: &mut Vec<u8>, record: &impl Encode) {
    bincode::encode_into_std_write(record, out, bincode::config::standard())
        .expect("a vector takes any bytes");
}

pub(crate) fn read_record<T: Decode<()>>(bytes: &[u8]) -> Result<T, Error> {
    split_record(bytes).map(|(record, _)| record)
}

/// Reads a record, and returns it with the bytes that follow it.
pub(crate) fn split_record<T: Decode<()>>(bytes: &[u8]) -> Result<(T, &[u8]), Error> {
    let config = bincode::config::standard().with_limit::<DECODED_BYTES_MAX>();
    bincode::decode_from_slice(bytes, config).map(|(record, end)| (record, &bytes[end..])).map_err(malformed)
}

/// Decompresses a zstd frame that holds `length` bytes.
pub(crate) fn decompress(frame: &[u8], length: u64) -> Result<Vec<u8>, Error> {
    if length > DECODED_BYTES_MAX as u64 {
        return Err(malformed("a frame is too long"));
    }
    zstd::bulk::decompress(frame, length as usize).map_err(malformed)
}

/// Reads a buffer from front to back.
pub(crate) struct ByteReader<'a> {
    bytes: &'a [u8],
    /// At most the length of `bytes`.
    offset: usize,
}

impl<'a> ByteReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, offset: 0 }
    }

    /// A reader of a range that [`Self::skip`] has returned. Its offsets count from the start of the whole buffer.
    pub(crate) fn section(&self, range: Range<usize>) -> Self {
        Self { bytes: &self.bytes[..range.end], offset: range.start }
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.offset == self.bytes.len()
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, Error> {
        let byte = *self.bytes.get(self.offset).ok_or_else(truncated)?;
        self.offset += 1;
        Ok(byte)
    }

    pub(crate) fn version(&mut self) -> Result<(), Error> {
        match self.byte()? {
            FORMAT_VERSION => Ok(()),
            other => Err(malformed(format_args!("a newer release wrote format version {other}"))),
        }
    }

    #[inline]
    pub(crate) fn varint(&mut self) -> Result<u64, Error> {
        let mut rest = &self.bytes[self.offset..];
        let value =
            varint::read(&mut rest).ok_or_else(|| malformed("an integer ends early or is too long"))?;
        self.offset = self.bytes.len() - rest.len();
        Ok(value)
    }

    pub(crate) fn delta(&mut self) -> Result<i64, Error> {
        self.varint().map(varint::unzigzag)
    }

    /// Passes over `length` bytes, and returns where they are.
    #[inline]
    pub(crate) fn skip(&mut self, length: u64) -> Result<Range<usize>, Error> {
        if length > (self.bytes.len() - self.offset) as u64 {
            return Err(truncated());
        }
        let start = self.offset;
        self.offset += length as usize;
        Ok(start..self.offset)
    }

    /// Passes over a length and that many bytes, and returns where those are.
    pub(crate) fn sized(&mut self) -> Result<Range<usize>, Error> {
        let length = self.varint()?;
        self.skip(length)
    }
}

#[cold]
fn truncated() -> Error {
    malformed("the data ends early")
}
