//! Counts of a job's processed and skipped records, and the report of the skipped ones.

use crate::skipped::{SkipReasonCounts, format_count_with_noun};
use serde::{Deserialize, Serialize};

/// Record counts by outcome. Older releases neither write nor keep the counts by reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordCounts {
    pub(crate) records: u64,
    /// Records that arrived after some or all of their windows had closed.
    pub(crate) late: u64,
    /// Records that could not be parsed.
    pub(crate) unread: u64,
    /// The last parse error.
    pub(crate) why: Option<String>,
    /// Records that were deleted from their topic before they were read.
    pub(crate) missing: u64,
    #[serde(default, skip_serializing_if = "SkipReasonCounts::is_empty")]
    pub(crate) unread_by_reason: SkipReasonCounts,
    /// Records that counted, but lack the field of an aggregate.
    #[serde(default, skip_serializing_if = "SkipReasonCounts::is_empty")]
    pub(crate) incomplete: SkipReasonCounts,
    /// Messages about the input that a batch over files did not read. Set at the batch's end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) file_notes: Vec<String>,
}

impl RecordCounts {
    /// Adds the counts of another part or layer.
    pub(crate) fn merge(&mut self, other: Self) {
        self.records += other.records;
        self.late += other.late;
        self.unread += other.unread;
        self.missing += other.missing;
        self.why = other.why.or(self.why.take());
        self.unread_by_reason.merge(&other.unread_by_reason);
        self.incomplete.merge(&other.incomplete);
        self.file_notes.extend(other.file_notes);
    }

    /// One sentence for each reason why the results are incomplete.
    pub(crate) fn describe_omissions(&self) -> Vec<String> {
        let uncategorized = self.unread.saturating_sub(self.unread_by_reason.total());
        let others = [
            (uncategorized, self.why.as_deref().unwrap_or_default()),
            (self.late, "too late for their window; see window.disorder and window.lateness"),
            (self.missing, "retention removed them from the topic before they were read"),
        ];
        let records =
            self.unread_by_reason.counts_with_examples().chain(others).filter(|(count, _)| *count > 0);
        let records = records
            .map(|(count, reason)| format!("skipped {}: {reason}", format_count_with_noun(count, "record")));
        let values = self.incomplete.counts_with_examples().map(|(count, field)| {
            format!(
                "skipped {} in aggregates: the record has no {field}",
                format_count_with_noun(count, "value")
            )
        });
        records.chain(values).chain(self.file_notes.iter().cloned()).collect()
    }
}
