//! Bounds the memory of the entries that wait to be applied.
//!
//! openraft reads a whole range of committed entries before it applies the first, and up to 1,024 more beside them, whatever
//! their size. On a follower that catches up, that can be its whole log. So a read keeps only its first payloads. The others
//! are **deferred**: openraft gets them empty, and the state machine reads them when their turn comes.

use crate::types::{Entry, LogEntryPayload, Payload};

/// The payloads that one read keeps. Beyond this, a second look into the log's cache costs little beside applying them.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// The bytes that a read may still keep.
pub(super) struct PayloadBudget(usize);

impl PayloadBudget {
    pub(super) fn new(is_limited: bool) -> Self {
        Self(if is_limited { KEPT_BYTES_MAX } else { usize::MAX })
    }

    pub(super) fn keep_or_defer(&mut self, mut entry: Entry) -> Entry {
        if let Payload::Normal(data) = &mut entry.payload {
            self.0 = self.0.saturating_sub(data.0.len());
            if self.0 == 0 {
                *data = LogEntryPayload::default();
            }
        }
        entry
    }
}

/// Whether the entry's payload must be read from the log.
pub(crate) fn is_deferred(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Normal(data) if data.0.is_empty())
}
