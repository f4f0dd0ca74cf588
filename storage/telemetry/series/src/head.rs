//! The unsealed samples by series. A node builds this only to answer queries or to seal.

use crate::batch::take_record;
use crate::labels::Labels;
use crate::sample::Sample;
use foldhash::HashMap;
use proto::{Code, Error};
use service_host::RequestMemory;
use service_segments::JournalEntry;

/// Roughly what the list and the table need for a series, with their spare room.
const ROW_BYTES: usize = 128;

/// The size at which a head takes no further entry. It has room for the entries of a seal, unless most of their series are new.
pub(crate) fn head_bytes_max(memory: &RequestMemory) -> usize {
    2 * memory.cache_bytes(96 << 20)
}

/// The add-only samples of a series, or its others.
pub(crate) struct UnsealedRow {
    pub(crate) labels: Labels,
    pub(crate) is_add_only: bool,
    /// In the order of their appends.
    pub(crate) samples: Vec<Sample>,
}

#[derive(Default)]
pub(crate) struct UnsealedSeries {
    pub(crate) series: Vec<UnsealedRow>,
    /// The second table has the add-only rows.
    rows: [HashMap<Labels, usize>; 2],
    /// All entries below it have been added.
    next_sequence: u64,
    pub(crate) memory_bytes: usize,
}

impl UnsealedSeries {
    /// Adds those of `entries` that it lacks, until it holds more than `bytes_max`.
    pub(crate) fn add_entries(&mut self, entries: &[JournalEntry], bytes_max: usize) -> Result<(), Error> {
        for entry in self.missing_entries(entries) {
            if self.memory_bytes > bytes_max {
                break;
            }
            self.add_entry(entry, |_| true, |_| true)?;
        }
        Ok(())
    }

    pub(crate) fn missing_entries<'a>(&self, entries: &'a [JournalEntry]) -> &'a [JournalEntry] {
        &entries[entries.partition_point(|entry| entry.sequence < self.next_sequence)..]
    }

    /// Adds the samples of an entry whose key and time are wanted.
    pub(crate) fn add_entry(
        &mut self,
        entry: &JournalEntry,
        wants_key: impl Fn(&str) -> bool,
        wants_time: impl Fn(i64) -> bool,
    ) -> Result<(), Error> {
        let decompressed = entry.decompress()?;
        let (mut payloads, mut row, mut is_wanted) = (&decompressed[..], None, true);
        while !payloads.is_empty() {
            let (key, is_add_only, sample) = take_record(&mut payloads)?;
            if !key.is_empty() {
                is_wanted = wants_key(key);
                row = if is_wanted { Some(self.find_or_add(key, is_add_only, row)) } else { row };
            }
            if is_wanted && wants_time(sample.time_ms) {
                let row =
                    row.ok_or_else(|| Error::new(Code::Internal, "a sample in the journal has no series"))?;
                self.push_sample(row, sample);
            }
        }
        self.next_sequence = entry.sequence + 1;
        Ok(())
    }

    fn push_sample(&mut self, row: usize, sample: Sample) {
        let samples = &mut self.series[row].samples;
        if samples.len() == samples.capacity() {
            // Doubling would leave up to half of the head unused.
            let more = samples.len() / 2 + 2;
            samples.reserve_exact(more);
            self.memory_bytes += more * size_of::<Sample>();
        }
        samples.push(sample);
    }

    fn find_or_add(&mut self, key: &str, is_add_only: bool, previous_row: Option<usize>) -> usize {
        // Senders usually repeat their series in the same order.
        let expected = previous_row.map_or(0, |row| row + 1);
        if self
            .series
            .get(expected)
            .is_some_and(|series| series.labels.key() == key && series.is_add_only == is_add_only)
        {
            return expected;
        }
        let rows = &mut self.rows[usize::from(is_add_only)];
        rows.get(key).copied().unwrap_or_else(|| {
            let labels = Labels::from_key(key);
            self.memory_bytes += ROW_BYTES + labels.memory_bytes();
            rows.insert(labels.clone(), self.series.len());
            self.series.push(UnsealedRow { labels, is_add_only, samples: Vec::new() });
            self.series.len() - 1
        })
    }
}
