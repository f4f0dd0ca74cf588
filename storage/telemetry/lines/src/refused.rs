//! Counts the lines of the overflow buffer once, although their senders repeat them until they are stored.
//!
//! A resend of a line without a time or a number looks like a new line with the same text. Both count as resends here, so
//! retries cannot push a count over a rule's threshold.

use crate::block::{LineBlock, LineRecord};
use crate::identity::{LineIdentity, identity_of};
use foldhash::HashMap;

/// The distinct refused lines that one read sees. Their table takes about half of a scan's memory.
const LINES_MAX: usize = 100_000;

/// The refused lines that a read has seen.
#[derive(Default)]
pub(crate) struct RefusedLines {
    seen: HashMap<LineIdentity, RefusedLine>,
    entries: u32,
    scratch: Vec<u8>,
}

struct RefusedLine {
    /// The only entry in which it counts, and how often it is there.
    entry: u32,
    copies: u32,
    first_refused_ms: u64,
}

impl RefusedLines {
    pub(crate) fn is_empty(&self) -> bool {
        self.seen.is_empty()
    }

    /// The lines of a refused entry that no newer one has. Entries must come newest first.
    pub(crate) fn add(&mut self, block: &LineBlock) -> LineBlock {
        self.entries += 1;
        filter_lines(block, &mut |line| {
            if self.seen.len() == LINES_MAX {
                return false;
            }
            let new = RefusedLine { entry: self.entries, copies: 0, first_refused_ms: line.time_ms };
            let seen = self.seen.entry(identity_of(&block.fields(line), &mut self.scratch)).or_insert(new);
            seen.first_refused_ms = line.time_ms;
            seen.copies += u32::from(seen.entry == self.entries);
            seen.entry == self.entries
        })
    }

    /// The stored lines that have not been seen as refused ones.
    pub(crate) fn remove_from(&mut self, block: &LineBlock) -> LineBlock {
        filter_lines(block, &mut |line| match self
            .seen
            .get_mut(&identity_of(&block.fields(line), &mut self.scratch))
        {
            Some(seen)
                if seen.copies > 0 && (line.is_numbered() || line.time_ms >= seen.first_refused_ms) =>
            {
                seen.copies -= 1;
                false
            }
            _ => true,
        })
    }
}

fn filter_lines(block: &LineBlock, keeps: &mut dyn FnMut(&LineRecord) -> bool) -> LineBlock {
    let mut lines = block.lines.clone();
    lines.retain(keeps);
    LineBlock { bytes: block.bytes.clone(), sources: block.sources.clone(), lines }
}
