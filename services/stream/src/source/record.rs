//! What one read of any source yields, and its limits.

use crate::position::PositionUpdate;
use bytes::Bytes;

/// The maximum number of records per read.
pub(crate) const READ_RECORDS_MAX: usize = 4_096;

/// The maximum bytes per read, which one record may exceed.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;

/// The result of one read, all from one split.
#[derive(Debug, Default)]
pub(crate) struct SourceReadResult {
    pub(crate) items: Vec<SourceItem>,
    /// Whether a batch job's input ends here.
    pub(crate) is_last: bool,
}

#[derive(Debug)]
pub(crate) enum SourceItem {
    Record(SourceRecord),
    /// A record that cannot be read, with the reason.
    Unreadable(String),
    Position(PositionUpdate),
    HasMore(u32, bool),
}

#[derive(Debug)]
pub(crate) struct SourceRecord {
    pub(crate) bytes: Bytes,
    /// The key whose value it is, in a space or in the log.
    pub(crate) key: Option<String>,
    /// See [`WatermarkTracker`](crate::watermark::WatermarkTracker).
    pub(crate) split: u32,
    /// Its sequence number, for records without a timestamp.
    pub(crate) order: i64,
}

impl SourceReadResult {
    /// Whether the read returned nothing new.
    pub(crate) fn is_idle(&self) -> bool {
        self.items.iter().all(|item| matches!(item, SourceItem::HasMore(..)))
    }

    pub(super) fn push_record_and_position(&mut self, record: SourceRecord, mark: PositionUpdate) {
        self.items.push(SourceItem::Record(record));
        self.items.push(SourceItem::Position(mark));
    }
}
