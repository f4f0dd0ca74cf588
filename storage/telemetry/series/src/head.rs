//! The unsealed samples by series. A node builds this only to answer queries or to seal.

use crate::batch::take_record;
use crate::labels::Labels;
use crate::sample::Series;
use foldhash::HashMap;
use proto::{Code, Error};
use service_segments::JournalEntry;

#[derive(Default)]
pub(crate) struct UnsealedSeries {
    /// Their samples are in the order of the appends.
    pub(crate) series: Vec<Series>,
    rows: HashMap<Labels, usize>,
    /// All entries below it have been added.
    next_sequence: u64,
}

impl UnsealedSeries {
    /// Adds those of `entries` that it lacks.
    pub(crate) fn add_entries(&mut self, entries: &[JournalEntry]) -> Result<(), Error> {
        for entry in &entries[entries.partition_point(|entry| entry.sequence < self.next_sequence)..] {
            self.add_payloads(&entry.decompress()?)?;
            self.next_sequence = entry.sequence + 1;
        }
        Ok(())
    }

    fn add_payloads(&mut self, mut payloads: &[u8]) -> Result<(), Error> {
        let mut row = None;
        while !payloads.is_empty() {
            let (key, sample) = take_record(&mut payloads)?;
            if !key.is_empty() {
                row = Some(self.find_or_add(key, row));
            }
            let row =
                row.ok_or_else(|| Error::new(Code::Internal, "a sample in the journal has no series"))?;
            self.series[row].samples.push(sample);
        }
        Ok(())
    }

    fn find_or_add(&mut self, key: &str, previous_row: Option<usize>) -> usize {
        // Senders usually repeat their series in the same order.
        let expected = previous_row.map_or(0, |row| row + 1);
        if self.series.get(expected).is_some_and(|series| series.labels.key() == key) {
            return expected;
        }
        self.rows.get(key).copied().unwrap_or_else(|| {
            let labels = Labels::from_key(key);
            self.rows.insert(labels.clone(), self.series.len());
            self.series.push(Series::new(labels));
            self.series.len() - 1
        })
    }
}
