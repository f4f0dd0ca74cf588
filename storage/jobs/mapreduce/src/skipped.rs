//! What a job did not read: files that the planning task skipped, and lines or words that map tasks skipped.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The counter of all lines that `skips_max` let map tasks skip.
pub(crate) const SKIPPED_LINES: &str = "left out lines";

/// The counter of skipped lines that were too long.
pub(crate) const LONG_LINES: &str = "left out long lines";

/// The counter of words that `letters_only` could not read.
pub(crate) const INVALID_WORDS: &str = "skipped words";

/// The counter of a topic's offsets that retention removed after the submission.
pub(crate) const EXPIRED_RECORDS: &str = "expired records";

/// The counter of a topic's tombstones.
pub(crate) const RECORDS_WITHOUT_VALUE: &str = "records without a value";

/// The counter of skipped files and folders.
pub(crate) const SKIPPED_FILES: &str = "skipped files";

/// How many paths are kept for each reason.
const EXAMPLES_MAX: usize = 3;

/// Skipped files by reason.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SkippedFiles(BTreeMap<String, SkipReasonTally>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct SkipReasonTally {
    count: u64,
    examples: Vec<String>,
}

impl SkippedFiles {
    pub(crate) fn add(&mut self, path: &Path, reason: &str) {
        let tally = self.0.entry(reason.to_owned()).or_default();
        tally.count += 1;
        if tally.examples.len() < EXAMPLES_MAX {
            tally.examples.push(path.display().to_string());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.values().map(|tally| tally.count).sum()
    }

    /// One sentence for each reason, then for each counter of skipped lines, words and records.
    pub(crate) fn describe(&self, counters: &BTreeMap<String, u64>) -> Vec<String> {
        let files = self.0.iter().map(|(reason, SkipReasonTally { count, examples })| {
            let more = if *count > examples.len() as u64 { ", …" } else { "" };
            (*count, "file", format!("{reason}: {}{more}", examples.join(", ")))
        });
        let counter = |name: &str| counters.get(name).copied().unwrap_or_default();
        let failed = counter(SKIPPED_LINES).saturating_sub(counter(LONG_LINES));
        let records = [
            (failed, "line", "the mapper failed; the job's logs show the input"),
            (counter(LONG_LINES), "line", "longer than 16 MiB"),
            (counter(INVALID_WORDS), "word", "not UTF-8; convert the input with iconv"),
            (
                counter(EXPIRED_RECORDS),
                "record",
                "retention removed them from the topic before they were read",
            ),
            (counter(RECORDS_WITHOUT_VALUE), "record", "the record has no value"),
        ];
        files
            .chain(records.map(|(count, noun, reason)| (count, noun, reason.to_owned())))
            .filter(|(count, ..)| *count > 0)
            .map(|(count, noun, reason)| {
                format!("skipped {count} {noun}{}: {reason}", if count == 1 { "" } else { "s" })
            })
            .collect()
    }
}
