//! Reads the numbers and strings of the RDB format, and accounts for their memory before it is allocated.

use super::writer::payload_checksum;
use crate::error::{CommandError, reject_command};
use bytes::Bytes;

/// What a decoded item costs beyond its bytes.
const ITEM_BYTES: usize = 64;

/// LZF's longest back reference turns three bytes into 264.
const LZF_EXPANSION_MAX: usize = 88;

/// Admits so many more bytes of memory, or ends the decoding.
type MemoryAdmission<'a> = &'a mut dyn FnMut(usize) -> Result<(), CommandError>;

pub(crate) struct RdbReader<'a> {
    rest: Bytes,
    pub(super) version: u16,
    admit: MemoryAdmission<'a>,
}

impl<'a> RdbReader<'a> {
    /// Checks the payload's footer. Any version will do, because a type's encoding never changes.
    pub(crate) fn open(payload: &Bytes, admit: MemoryAdmission<'a>) -> Result<Self, CommandError> {
        let checked =
            payload.split_last_chunk().filter(|(rest, checksum)| payload_checksum(rest) == **checksum);
        match checked.and_then(|(rest, _)| rest.split_last_chunk()) {
            Some((body, version)) => {
                Ok(Self { rest: payload.slice_ref(body), version: u16::from_le_bytes(*version), admit })
            }
            None => reject_command("ERR DUMP payload version or checksum are wrong"),
        }
    }

    /// A reader for the contents of the next string.
    pub(super) fn nested(&mut self) -> Result<RdbReader<'_>, CommandError> {
        Ok(RdbReader { rest: self.string()?, version: self.version, admit: self.admit })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(super) fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub(super) fn admit_item(&mut self, bytes: usize) -> Result<(), CommandError> {
        (self.admit)(ITEM_BYTES + bytes)
    }

    pub(super) fn bytes(&mut self, length: u64) -> Result<Bytes, CommandError> {
        if length > self.rest.len() as u64 { bad_format() } else { Ok(self.rest.split_to(length as usize)) }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], CommandError> {
        self.bytes(N as u64)?[..].try_into().or_else(|_| bad_format())
    }

    pub(crate) fn byte(&mut self) -> Result<u8, CommandError> {
        self.array().map(u8::from_le_bytes)
    }

    /// A little-endian integer of one to eight bytes.
    pub(super) fn signed(&mut self, width: u64) -> Result<i64, CommandError> {
        let top_aligned = self.bytes(width)?.iter().fold(0, |bits, byte| bits >> 8 | u64::from(*byte) << 56);
        Ok(top_aligned.cast_signed() >> (64 - 8 * width))
    }

    pub(super) fn unix_ms(&mut self) -> Result<u64, CommandError> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn length(&mut self) -> Result<u64, CommandError> {
        let first = self.byte()?;
        self.length_after(first)
    }

    pub(super) fn length_after(&mut self, first: u8) -> Result<u64, CommandError> {
        Ok(match first {
            ..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return bad_format(),
        })
    }

    pub(crate) fn string(&mut self) -> Result<Bytes, CommandError> {
        match self.byte()? {
            first @ 0xc0..=0xc2 => self.signed(1 << (first & 3)).map(decimal),
            0xc3 => {
                let (compressed_length, length) = (self.length()?, self.length()?);
                let compressed = self.bytes(compressed_length)?;
                if length > compressed.len().saturating_mul(LZF_EXPANSION_MAX) as u64 {
                    return bad_format();
                }
                self.admit_item(length as usize)?;
                decompress_lzf(&compressed, length as usize).map_or_else(bad_format, Ok)
            }
            first => self.length_after(first).and_then(|length| self.bytes(length)),
        }
    }

    /// A count, and so many items. `read` must consume input.
    pub(super) fn sequence<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, CommandError>,
    ) -> Result<Vec<T>, CommandError> {
        (0..self.length()?).map(|_| self.admit_item(size_of::<T>()).and_then(|()| read(self))).collect()
    }

    /// The items up to a final byte 255. `read` gets each item's first byte.
    pub(super) fn terminated_items(
        mut self,
        read: fn(&mut Self, u8) -> Result<Bytes, CommandError>,
    ) -> Result<Vec<Bytes>, CommandError> {
        let mut items = Vec::new();
        while let first @ ..=0xfe = self.byte()? {
            self.admit_item(0)?;
            items.push(read(&mut self, first)?);
        }
        if self.is_empty() { Ok(items) } else { bad_format() }
    }
}

fn decompress_lzf(mut input: &[u8], length: usize) -> Option<Bytes> {
    let mut output = Vec::with_capacity(length);
    let next = |input: &mut &[u8]| input.split_off_first().map(|byte| usize::from(*byte));
    while output.len() < length {
        let control = next(&mut input)?;
        let repeated = match control >> 5 {
            0 => {
                output.extend_from_slice(input.split_off(..=control)?);
                continue;
            }
            7 => 9 + next(&mut input)?,
            short => 2 + short,
        };
        let start = output.len().checked_sub(((control & 0x1f) << 8 | next(&mut input)?) + 1)?;
        // The source can overlap its copy.
        for index in start..start + repeated {
            output.push(output[index]);
        }
    }
    (input.is_empty() && output.len() == length).then(|| output.into())
}

/// Converts each `N` items, of which none may be left over.
pub(super) fn fixed_groups<const N: usize, T>(
    items: &[Bytes],
    convert: impl Fn([Bytes; N]) -> Result<T, CommandError>,
) -> Result<Vec<T>, CommandError> {
    let (groups, []) = items.as_chunks() else { return bad_format() };
    groups.iter().cloned().map(convert).collect()
}

pub(super) fn decimal(number: impl ToString) -> Bytes {
    number.to_string().into()
}

pub(super) fn bad_format<T>() -> Result<T, CommandError> {
    reject_command("ERR Bad data format")
}
