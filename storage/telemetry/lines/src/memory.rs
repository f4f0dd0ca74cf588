//! What reading the log takes of the node's memory. A scan reserves once, for its work and its page, and the page keeps its part.

use crate::line::Line;
use bytes::Bytes;
use service_host::{BudgetHolder, MemoryAccount, Reservation};
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// For the blocks that a scan has fetched and decoded. Afterwards it covers the line that overfills a page.
pub(crate) const SCAN_BYTES: usize = 8 << 20;

/// What the lines of a page may weigh, depending on how much memory is free.
pub(crate) const PAGE_WEIGHT: RangeInclusive<usize> = 4 << 20..=32 << 20;

const PAGE_LINES_MAX: usize = 50_000;

/// A page ends with the line that reaches this size.
const PAGE_BYTES: usize = 4 << 20;

/// How full a page is.
#[derive(Clone, Copy)]
pub(crate) struct PageLimits {
    lines: usize,
    lines_max: usize,
    bytes: usize,
    /// The sum of [`line_weight`].
    pub(crate) weight: usize,
    weight_max: usize,
}

impl PageLimits {
    /// For an empty page that gets the slot's memory, as far as the scan does not need it.
    pub(crate) fn new(lines_max: usize, slot: &ScanSlot) -> Self {
        let (lines_max, weight_max) = (lines_max.clamp(1, PAGE_LINES_MAX), slot.memory.units() - SCAN_BYTES);
        Self { lines: 0, lines_max, bytes: 0, weight: 0, weight_max }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.lines >= self.lines_max || self.bytes >= PAGE_BYTES || self.weight >= self.weight_max
    }

    pub(crate) fn add(&mut self, line: &Line, raw: &[u8]) {
        let (bytes, weight) = Self::size_of(line, raw);
        *self =
            Self { lines: self.lines + 1, bytes: self.bytes + bytes, weight: self.weight + weight, ..*self };
    }

    pub(crate) fn without(&self, line: &Line) -> Self {
        let (bytes, weight) = Self::size_of(line, &line.raw);
        Self { lines: self.lines - 1, bytes: self.bytes - bytes, weight: self.weight - weight, ..*self }
    }

    fn size_of(line: &Line, raw: &[u8]) -> (usize, usize) {
        let texts = [raw, line.host.as_bytes(), line.program.as_bytes(), line.labels.as_bytes()];
        (texts.iter().map(|text| text.len()).sum(), line_weight(texts))
    }
}

/// The right to scan: a thread and memory.
pub(crate) struct ScanSlot {
    pub(crate) memory: Reservation,
    pub(crate) _thread: OwnedSemaphorePermit,
}

/// The memory that is reserved for a page's lines, and for writing them as text or JSON. It does not affect a page's equality.
#[derive(Clone, Debug, Default)]
pub struct PageMemory(Vec<Arc<(MemoryAccount, Reservation)>>);

impl PageMemory {
    pub(crate) fn new(account: &MemoryAccount, reservation: Reservation) -> Self {
        Self(vec![Arc::new((account.clone(), reservation))])
    }

    /// How much is reserved.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|part| part.1.units()).sum()
    }

    /// Takes over the memory of another page.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Keeps as much as `text` needs until that has been sent to `client`, who is evicted if it stalls while memory is short.
    pub fn attach_to(self, mut text: Vec<u8>, client: &BudgetHolder) -> Bytes {
        let mut parts = self.0.into_iter().filter_map(Arc::into_inner).peekable();
        let Some((account, _)) = parts.peek() else { return text.into() };
        let mut memory = account.with_holder(client).empty();
        parts.for_each(|(_, part)| memory.merge(part));
        text.shrink_to_fit();
        memory.shrink_to(text.len());
        Bytes::from_owner(memory.attach_to(text))
    }
}

impl PartialEq for PageMemory {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for PageMemory {}

/// The memory of a line with these texts on its way out. JSON has the raw line twice, first as fields and then serialized, and
/// writes up to six bytes for one that needs an escape.
fn line_weight(texts: [&[u8]; 4]) -> usize {
    const FIELDS_BYTES: usize = 640;
    let weight = |text: &[u8]| {
        let escaped = text.iter().filter(|byte| matches!(**byte, ..b' ' | b'"' | b'\\' | 0x7f..)).count();
        4 * text.len() + 10 * escaped
    };
    FIELDS_BYTES + texts.into_iter().map(weight).sum::<usize>()
}
