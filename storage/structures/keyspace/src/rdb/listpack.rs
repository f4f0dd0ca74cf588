//! The listpack: a header, and strings and integers, each followed by its size for reading backwards.

use super::reader::{RdbReader, bad_format, decimal};
use crate::arguments::parse_integer;
use crate::error::CommandError;
use bytes::Bytes;

/// The size and the count.
const HEADER_BYTES: usize = 6;

pub(super) fn read_listpack(reader: &mut RdbReader<'_>) -> Result<Vec<Bytes>, CommandError> {
    let mut listpack = reader.nested()?;
    listpack.bytes(HEADER_BYTES as u64)?;
    listpack.terminated_items(read_element)
}

fn read_element(reader: &mut RdbReader<'_>, first: u8) -> Result<Bytes, CommandError> {
    let before = reader.remaining() + 1;
    let element = match first {
        ..0x80 => decimal(first),
        0x80..0xc0 => reader.bytes((first & 0x3f).into())?,
        0xc0..0xe0 => decimal(i16::from_be_bytes([first, reader.byte()?]) << 3 >> 3),
        0xe0..0xf0 => {
            reader.byte().and_then(|low| reader.bytes(u16::from_be_bytes([first & 0xf, low]).into()))?
        }
        0xf0 => reader.array().and_then(|length| reader.bytes(u32::from_le_bytes(length).into()))?,
        0xf1..=0xf4 => decimal(reader.signed([2, 3, 4, 8][usize::from(first - 0xf1)])?),
        _ => return bad_format(),
    };
    // The size has seven bits per byte. At some sizes Redis writes a leading zero, so their number is not computed.
    let (size, mut stated) = (before - reader.remaining(), 0);
    while stated < size {
        stated = stated << 7 | usize::from(reader.byte()? & 0x7f);
    }
    if stated == size { Ok(element) } else { bad_format() }
}

pub(super) fn encode_listpack(elements: &[Bytes]) -> Vec<u8> {
    let mut body = Vec::new();
    for element in elements {
        let start = body.len();
        match (parse_integer(element), element.len()) {
            (Ok(small @ 0..0x80), _) => body.push(small as u8),
            (Ok(number), _) => body.extend([0xf4].iter().chain(&number.to_le_bytes())),
            (_, length @ ..0x40) => body.extend([0x80 | length as u8].iter().chain(element)),
            (_, length) => body.extend([0xf0].iter().chain(&(length as u32).to_le_bytes()).chain(element)),
        }
        let size = body.len() - start;
        let further = [128, 16_383, 2_097_151, 268_435_455].iter().filter(|bound| size >= **bound).count();
        body.push((size >> (7 * further)) as u8);
        body.extend((0..further).rev().map(|index| 0x80 | (size >> (7 * index)) as u8));
    }
    let (size, count) =
        ((HEADER_BYTES + body.len() + 1) as u32, u16::try_from(elements.len()).unwrap_or(u16::MAX));
    [&size.to_le_bytes()[..], &count.to_le_bytes(), &body, &[0xff]].concat()
}
