//! Turns the entries of Loki's streams into lines, whichever encoding they came in.

use super::labels::{Label, StreamLabels, append_labels, find_severity};
use crate::pushed_lines::LineSink;
use service_host::Problem;
use service_lines::{LINE_BYTES_MAX, LineHeader, NewLine, Severity};
use std::borrow::Cow;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

/// An entry in the table of occurrences, while that grows.
const OCCURRENCE_BYTES: usize = 56;

/// One entry of a stream.
#[derive(Default)]
pub(crate) struct LokiEntry<'a> {
    pub(crate) time_ns: Option<i64>,
    pub(crate) line: &'a [u8],
    /// Loki's structured metadata: labels of this entry alone.
    pub(crate) metadata: Vec<Label<'a>>,
}

/// Collects the entries of one request.
pub(crate) struct EntryCollector<'a> {
    lines: &'a mut dyn LineSink,
    default_host: &'a str,
    /// From `X-Scope-OrgID`; usually empty.
    tenant: &'a str,
    hasher: RandomState,
    /// How often each entry has occurred, by its hash.
    occurrences: HashMap<u64, i64>,
}

impl<'a> EntryCollector<'a> {
    pub(crate) fn new(lines: &'a mut dyn LineSink, default_host: &'a str, tenant: &'a str) -> Self {
        Self { lines, default_host, tenant, hasher: RandomState::new(), occurrences: HashMap::new() }
    }

    /// Replaces the bytes that are not UTF-8.
    pub(super) fn decode_lossy<'b>(&mut self, bytes: &'b [u8]) -> Result<Cow<'b, str>, Problem> {
        if let Ok(text) = str::from_utf8(bytes) {
            return Ok(text.into());
        }
        self.lines.reserve(bytes.len() + 2 * bytes.utf8_chunks().count())?;
        Ok(String::from_utf8_lossy(bytes))
    }

    pub(crate) fn begin_stream(&mut self, mut labels: Vec<Label<'_>>) -> Result<StreamLabels, Problem> {
        if !self.tenant.is_empty() {
            labels.push(("tenant".into(), self.tenant.to_owned().into()));
        }
        self.lines.reserve(oversized_copy_bytes(&labels))?;
        Ok(StreamLabels::new(labels))
    }

    pub(super) fn add(&mut self, stream: &StreamLabels, entry: LokiEntry<'_>) -> Result<(), Problem> {
        self.add_with_severity(stream, entry, None)
    }

    /// `stated` wins over what the labels and the line say.
    pub(crate) fn add_with_severity(
        &mut self,
        stream: &StreamLabels,
        entry: LokiEntry<'_>,
        stated: Option<Severity>,
    ) -> Result<(), Problem> {
        self.lines.reserve(OCCURRENCE_BYTES + oversized_copy_bytes(&entry.metadata))?;
        let labelled = stated.or_else(|| find_severity(&entry.metadata)).or(stream.severity);
        let severity = labelled.or_else(|| LineHeader::of_line(entry.line).severity).unwrap_or_default();
        let mut labels = Cow::Borrowed(&*stream.text);
        if !entry.metadata.is_empty() {
            append_labels(labels.to_mut(), entry.metadata, true);
        }
        let host = stream.host.as_deref().unwrap_or(self.default_host);
        let program = stream.program.as_deref().unwrap_or("loki");
        // Clients that count in milliseconds repeat entries within a request, and those are no resends. Each repetition
        // becomes a nanosecond later, in a resent request too.
        let hash =
            self.hasher.hash_one((entry.time_ns, entry.line, host, program, severity.as_str(), &labels));
        let repetitions = *self.occurrences.entry(hash).and_modify(|count| *count += 1).or_default();
        self.lines.push(&NewLine {
            raw: entry.line,
            message: 0..entry.line.len(),
            host,
            program,
            severity,
            labels: &labels,
            sent_ns: entry.time_ns.map(|time_ns| time_ns.saturating_add(repetitions)),
            is_numbered: entry.time_ns.is_some(),
        })
    }
}

/// The memory for escaping and copying labels that no line has room for. That of ordinary ones is negligible.
fn oversized_copy_bytes(labels: &[Label<'_>]) -> usize {
    4 * labels
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum::<usize>()
        .saturating_sub(LINE_BYTES_MAX)
}
