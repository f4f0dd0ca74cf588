//! The ziplist, which holds small collections before Redis 7.0, and the intset.

use super::reader::{RdbReader, bad_format, decimal};
use crate::error::CommandError;
use bytes::Bytes;

/// The size, the last entry's offset and the count.
const HEADER_BYTES: u64 = 10;

pub(super) fn read_ziplist(reader: &mut RdbReader<'_>) -> Result<Vec<Bytes>, CommandError> {
    let mut ziplist = reader.nested()?;
    ziplist.bytes(HEADER_BYTES)?;
    ziplist.terminated_items(read_entry)
}

/// An entry begins with the size of the previous one, in one byte or five.
fn read_entry(reader: &mut RdbReader<'_>, previous_size: u8) -> Result<Bytes, CommandError> {
    reader.bytes(if previous_size == 0xfe { 4 } else { 0 })?;
    let width = match reader.byte()? {
        first @ ..=0x80 => return reader.length_after(first).and_then(|length| reader.bytes(length)),
        first @ 0xf1..=0xfd => return Ok(decimal(first - 0xf1)),
        0xfe => 1,
        0xc0 => 2,
        0xf0 => 3,
        0xd0 => 4,
        0xe0 => 8,
        _ => return bad_format(),
    };
    reader.signed(width).map(decimal)
}

pub(super) fn read_intset(reader: &mut RdbReader<'_>) -> Result<Vec<Bytes>, CommandError> {
    let mut intset = reader.nested()?;
    let (width, count) = (intset.signed(4)?, intset.signed(4)?);
    if ![2, 4, 8].contains(&width) || usize::try_from(width * count) != Ok(intset.remaining()) {
        return bad_format();
    }
    (0..count)
        .map(|_| intset.admit_item(0).and_then(|()| intset.signed(width.unsigned_abs())).map(decimal))
        .collect()
}
