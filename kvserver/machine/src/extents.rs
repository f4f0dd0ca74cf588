//! The records that hold a value that was appended to, and the rules that keep them few.
//!
//! The appended bytes, the value's tail, become an extent of their own. Eviction merges extents as a binary counter carries, so a byte
//! is copied about once each time the bytes after it double. A snapshot never merges: it has room only for what no file has.

use raftstore_machine::{ValueAddress, ValueLocation};
use std::ops::Deref;

/// A shorter extent is cheaper to copy than to keep apart.
const EXTENT_BYTES_MIN: usize = 512;

/// A snapshot adds to this many extents only a tail of this fraction of their length. The longest value thus has fewer than 64.
const MANY_EXTENTS: usize = 16;
const LONG_TAIL_SHARE: usize = 4;

/// An extent in a snapshot: address u64 · length u32, little-endian.
const ENCODED_BYTES: usize = 12;

/// A value's extents in order, without an allocation.
#[derive(Clone, Copy, Debug)]
pub(super) enum ExtentList<'a> {
    One(ValueLocation),
    Borrowed(&'a [ValueLocation]),
}

impl Deref for ExtentList<'_> {
    type Target = [ValueLocation];

    fn deref(&self) -> &[ValueLocation] {
        match self {
            Self::One(extent) => std::slice::from_ref(extent),
            Self::Borrowed(extents) => extents,
        }
    }
}

pub(super) fn total_length(extents: &[ValueLocation]) -> usize {
    extents.iter().map(|extent| extent.length as usize).sum()
}

/// How many extents stay as they are when a tail is evicted: each is longer than all that follows it. The rest merge with the tail.
pub(super) fn count_unmerged(extents: &[ValueLocation], tail_bytes: usize) -> usize {
    let mut following = total_length(extents) + tail_bytes;
    let stays = |extent: &&ValueLocation| {
        following -= extent.length as usize;
        extent.length as usize > following.max(EXTENT_BYTES_MIN)
    };
    extents.iter().take_while(stays).count()
}

/// Whether a snapshot writes a tail as a new extent, instead of holding it itself.
pub(super) fn is_worth_an_extent(extents: &[ValueLocation], tail_bytes: usize) -> bool {
    tail_bytes >= EXTENT_BYTES_MIN
        && (extents.len() < MANY_EXTENTS || tail_bytes >= total_length(extents) / LONG_TAIL_SHARE)
}

pub(super) fn encode_extents(extents: &[ValueLocation]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(extents.len() * ENCODED_BYTES);
    for extent in extents {
        bytes.extend_from_slice(&extent.address.to_bits().to_le_bytes());
        bytes.extend_from_slice(&extent.length.to_le_bytes());
    }
    bytes
}

/// `None` unless `bytes` are one valid extent or more.
pub(super) fn decode_extents(bytes: &[u8]) -> Option<Vec<ValueLocation>> {
    let decode = |extent: &[u8]| {
        let (address, length) = extent.split_first_chunk::<8>()?;
        checked_extent(u64::from_le_bytes(*address), u32::from_le_bytes(length.try_into().ok()?))
    };
    if bytes.is_empty() { None } else { bytes.chunks(ENCODED_BYTES).map(decode).collect() }
}

/// The extent that a snapshot names, if it is valid.
pub(super) fn checked_extent(address: u64, length: u32) -> Option<ValueLocation> {
    let address = ValueAddress::from_bits(address)?;
    (length > 0).then_some(ValueLocation { address, length })
}
