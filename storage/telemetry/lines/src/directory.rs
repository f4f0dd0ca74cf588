//! What a segment says about itself.
//!
//! ```text
//! segment of lines = its blocks (`block.rs`), each a zstd frame; 16 stripes (`filter.rs`); its directory, a zstd frame
//! summary          = version (1), `SegmentSummary`
//! ```
//! Summaries and directories are in bincode's standard encoding, so the order of their fields is part of the format.

use crate::encoding::{ByteReader, FORMAT_VERSION, decompress, malformed, read_record, write_record};
use crate::filter::{STRIPES, WordFilter};
use crate::position::LinePosition;
use bincode::{Decode, Encode};
use bytes::Bytes;
use proto::Error;
use std::ops::Range;

/// The place and size of some lines; never of none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LineExtent {
    pub(crate) first: LinePosition,
    pub(crate) last: LinePosition,
    /// The restore of a backup puts old lines after new ones, so these need not be the times of the first and last line.
    pub(crate) oldest_ms: u64,
    pub(crate) newest_ms: u64,
    pub(crate) lines: u64,
    /// Before compression.
    pub(crate) bytes: u64,
}

impl LineExtent {
    /// These lines and those that follow them.
    pub(crate) fn join(self, next: Self) -> Self {
        Self {
            first: self.first,
            last: next.last,
            oldest_ms: self.oldest_ms.min(next.oldest_ms),
            newest_ms: self.newest_ms.max(next.newest_ms),
            lines: self.lines + next.lines,
            bytes: self.bytes + next.bytes,
        }
    }
}

/// What every node keeps in memory about a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum SegmentSummary {
    Lines(LineExtent, SegmentLayout),
    /// The identities of some numbered lines (`identity.rs`).
    Identities(LineExtent),
}

impl SegmentSummary {
    pub(crate) fn to_bytes(self) -> Bytes {
        let mut bytes = vec![FORMAT_VERSION];
        write_record(&mut bytes, &self);
        bytes.into()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        ByteReader::new(bytes).version()?;
        read_record(&bytes[1..])
    }
}

/// The sizes of the parts of a segment of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct SegmentLayout {
    pub(crate) blocks_bytes: u32,
    pub(crate) stripe_bytes: u32,
    /// Before compression.
    pub(crate) directory_bytes: u32,
}

impl SegmentLayout {
    pub(crate) fn stripe(self, number: usize) -> Range<u64> {
        let start = u64::from(self.blocks_bytes) + number as u64 * u64::from(self.stripe_bytes);
        start..start + u64::from(self.stripe_bytes)
    }

    pub(crate) fn directory_start(self) -> u64 {
        self.stripe(STRIPES).start
    }
}

/// The blocks of a segment.
#[derive(Debug, Default, Encode, Decode)]
pub(crate) struct Directory {
    /// Each pair of host and program, once.
    pub(crate) sources: Vec<[Vec<u8>; 2]>,
    pub(crate) blocks: Vec<BlockIndexEntry>,
}

/// What decides whether a block is read.
#[derive(Debug, Encode, Decode)]
pub(crate) struct BlockIndexEntry {
    pub(crate) extent: LineExtent,
    /// Where its frame is in the segment.
    pub(crate) frame: Range<u32>,
    pub(crate) filter: WordFilter,
    pub(crate) counts: Vec<SourceCount>,
}

/// The lines of one source and severity in a block.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(crate) struct SourceCount {
    /// An index into the directory's sources.
    pub(crate) source: u32,
    pub(crate) severity: u8,
    pub(crate) lines: u32,
}

impl Directory {
    pub(crate) fn from_frame(frame: &[u8], layout: SegmentLayout) -> Result<Self, Error> {
        let directory: Self = read_record(&decompress(frame, layout.directory_bytes.into())?)?;
        let is_valid = |block: &BlockIndexEntry| {
            block.frame.start <= block.frame.end
                && block.counts.iter().all(|count| (count.source as usize) < directory.sources.len())
        };
        if directory.blocks.iter().all(is_valid) { Ok(directory) } else { Err(malformed("a bad directory")) }
    }

    /// Roughly its size in memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        let sources = self.sources.iter().flatten().map(|name| size_of_val(name) + name.len());
        let blocks = self.blocks.iter().map(|block| size_of_val(block) + size_of_val(&block.counts[..]));
        sources.chain(blocks).sum()
    }
}
