//! A batch whose records are decompressed, so that they can be checked, filtered and read from any offset.

use super::RecordBatch;
use super::expansion::ExpansionLimit;
use crate::compression::{Compression, DECOMPRESSED_BYTES_MAX};
use crate::error::BatchError;
use crate::header::{BatchHeader, DELETE_HORIZON, HEADER_BYTES, LOG_APPEND_TIME};
use crate::record::{self, EncodedRecord, Record, RecordSummary};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// The most records in a producer's batch, and the most headers. Decoded, each takes many times the few
/// bytes that it needs in a batch.
const ITEMS_MAX: usize = 1 << 20;

/// The distance between the entries of a batch's index.
const INDEX_INTERVAL_BYTES: usize = 16 << 10;

/// A batch with its decompressed records.
#[derive(Debug)]
pub struct DecodedBatch {
    batch: RecordBatch,
    body: Bytes,
    /// Sparse and ascending; empty unless the batch is [detached](Self::detach).
    index: Vec<BodyPosition>,
}

/// A record that is still in its batch.
#[derive(Debug)]
pub struct RecordView<'a> {
    batch: &'a DecodedBatch,
    encoded: EncodedRecord<'a>,
}

/// A place between two records.
#[derive(Clone, Copy, Debug, Default)]
struct BodyPosition {
    bytes: usize,
    records: usize,
    /// The offset deltas of all earlier records are below it.
    next_delta: u64,
}

impl RecordBatch {
    /// Decompresses the records, in no more than [`ExpansionLimit::memory_bytes`].
    ///
    /// # Errors
    /// [`BatchError::TooLarge`] if they exceed `limit`; see [`ExpansionLimit::raise_after`].
    pub fn decode_within(&self, limit: ExpansionLimit) -> Result<DecodedBatch, BatchError> {
        let body = self.compression()?.decompress(self.bytes.slice(HEADER_BYTES..), limit.bytes())?;
        Ok(DecodedBatch::new(self.clone(), body))
    }

    /// The records with their offsets.
    pub fn records(&self) -> Result<Vec<(u64, Record)>, BatchError> {
        self.decode()?.records_from(0).map(|record| record?.to_record()).collect()
    }

    /// Visits the records in order, without allocating for each.
    pub fn for_each_summary(&self, visit: impl FnMut(RecordSummary<'_>)) -> Result<(), BatchError> {
        self.decode()?.for_each_summary(visit)
    }

    /// The batch with only the records that `keep` selects, or `None` if it selects none. Offsets,
    /// timestamps, the producer and the codec stay as they are.
    ///
    /// If tombstones remain, the batch gets `delete_horizon_ms` unless it has a horizon.
    pub fn retain(
        &self,
        delete_horizon_ms: Option<i64>,
        keep: impl FnMut(RecordSummary<'_>) -> bool,
    ) -> Result<Option<Self>, BatchError> {
        self.decode()?.retain(delete_horizon_ms, keep)
    }

    /// Checks a producer's records: their structure, number and offsets, and that each has a key if
    /// `requires_keys`. Decompresses them to do so. Returns the batch to store and the range of its timestamps.
    ///
    /// Some clients leave the header's maximum timestamp unset. Retention and the search by time rely on it,
    /// so this corrects it, as Kafka does.
    pub fn validated(&self, requires_keys: bool) -> Result<(Self, RangeInclusive<i64>), BatchError> {
        self.decode()?.validated(requires_keys)
    }

    /// A copy whose records are compressed with `compression`.
    pub fn with_compression(&self, compression: Compression) -> Result<Self, BatchError> {
        Ok(Self::from_records(self.header, self.decode()?.body.into(), compression))
    }

    fn decode(&self) -> Result<DecodedBatch, BatchError> {
        let mut limit = ExpansionLimit::for_batches([self]);
        loop {
            match self.decode_within(limit) {
                Err(error) => limit = limit.raise_after(error)?,
                decoded => return decoded,
            }
        }
    }
}

impl RecordView<'_> {
    /// The record's offset in its partition.
    pub fn offset(&self) -> u64 {
        self.batch.summary_of(&self.encoded).offset
    }

    /// As [`Record::timestamp_ms`].
    pub fn timestamp_ms(&self) -> i64 {
        self.batch.timestamp_of(&self.encoded)
    }

    /// About the memory that a [detached](Record::detach) copy takes.
    pub fn memory_bytes(&self) -> usize {
        let headers = self.encoded.header_count * size_of::<(String, Option<Bytes>)>();
        size_of::<(u64, Record)>() + self.encoded.fields.len() + headers
    }

    /// The offset and the record, which shares the batch's memory.
    pub fn to_record(&self) -> Result<(u64, Record), BatchError> {
        Ok((self.offset(), self.encoded.decode(&self.batch.body, self.timestamp_ms())?))
    }
}

impl DecodedBatch {
    fn new(batch: RecordBatch, body: Bytes) -> Self {
        Self { batch, body, index: Vec::new() }
    }

    /// The batch as it is stored.
    pub fn stored(&self) -> &RecordBatch {
        &self.batch
    }

    /// The size of its stored and its decompressed bytes.
    pub fn memory_bytes(&self) -> usize {
        self.batch.bytes.len() + if self.batch.is_compressed() { self.body.len() } else { 0 }
    }

    /// Prepares it to be kept: copies its stored bytes out of the buffer that they share, and indexes its records.
    pub fn detach(mut self) -> Result<Self, BatchError> {
        self.batch.bytes = Bytes::copy_from_slice(&self.batch.bytes);
        if !self.batch.is_compressed() {
            self.body = self.batch.bytes.slice(HEADER_BYTES..);
        }
        let mut position = BodyPosition::default();
        while self.read_at(&mut position)?.is_some() {
            if position.bytes >= self.index.last().map_or(0, |last| last.bytes) + INDEX_INTERVAL_BYTES {
                self.index.push(position);
            }
        }
        Ok(self)
    }

    /// The records from `offset` on. The iterator ends after an error.
    pub fn records_from(&self, offset: u64) -> impl Iterator<Item = Result<RecordView<'_>, BatchError>> {
        let delta = offset.saturating_sub(self.batch.base_offset());
        let earlier = &self.index[..self.index.partition_point(|position| position.next_delta <= delta)];
        let mut position = Some(earlier.last().copied().unwrap_or_default());
        let records = std::iter::from_fn(move || {
            let next = self.read_at(position.as_mut()?).inspect_err(|_| position = None).transpose()?;
            Some(next.map(|encoded| RecordView { batch: self, encoded }))
        });
        records.skip_while(move |record| record.as_ref().is_ok_and(|record| record.offset() < offset))
    }

    /// As [`RecordBatch::validated`].
    pub fn validated(&self, requires_keys: bool) -> Result<(RecordBatch, RangeInclusive<i64>), BatchError> {
        let (mut count, mut header_count) = (0, 0);
        let (mut earliest, mut latest) = (i64::MAX, i64::MIN);
        self.walk(|record| {
            if record.offset_delta as usize != count {
                return Err(BatchError::invalid(format!("record {count} has the wrong offset delta")));
            }
            if requires_keys && record.key.is_none() {
                return Err(BatchError::invalid(format!("a compacted topic needs a key in record {count}")));
            }
            count += 1;
            header_count += record.header_count;
            if count.max(header_count) > ITEMS_MAX {
                return Err(BatchError::TooLarge(format!("it has over {ITEMS_MAX} records or headers")));
            }
            let timestamp_ms = self.timestamp_of(&record);
            (earliest, latest) = (earliest.min(timestamp_ms), latest.max(timestamp_ms));
            Ok(())
        })?;
        let batch = if latest == self.batch.header.max_timestamp_ms {
            self.batch.clone()
        } else {
            self.batch.with_header(BatchHeader { max_timestamp_ms: latest, ..self.batch.header })
        };
        Ok((batch, earliest..=latest))
    }

    /// As [`RecordBatch::for_each_summary`].
    pub fn for_each_summary(&self, mut visit: impl FnMut(RecordSummary<'_>)) -> Result<(), BatchError> {
        self.walk(|record| {
            visit(self.summary_of(&record));
            Ok(())
        })
    }

    /// As [`RecordBatch::retain`]. It copies the records that it keeps.
    pub fn retain(
        &self,
        delete_horizon_ms: Option<i64>,
        mut keep: impl FnMut(RecordSummary<'_>) -> bool,
    ) -> Result<Option<RecordBatch>, BatchError> {
        let (mut is_kept, mut count, mut bytes) = (Vec::new(), 0, 0);
        let (mut max_timestamp_ms, mut has_tombstone) = (None, false);
        self.walk(|record| {
            let keeps = keep(self.summary_of(&record));
            is_kept.push(keeps);
            if keeps {
                (count, bytes) = (count + 1, bytes + record.fields.len() + record::PREFIX_BYTES_MAX);
                max_timestamp_ms = max_timestamp_ms.max(Some(self.timestamp_of(&record)));
                has_tombstone |= record.value.is_none();
            }
            Ok(())
        })?;
        let Some(max_timestamp_ms) = max_timestamp_ms else { return Ok(None) };
        let new_horizon_ms =
            delete_horizon_ms.filter(|_| has_tombstone && self.batch.delete_horizon_ms().is_none());
        if count == self.batch.record_count() && new_horizon_ms.is_none() {
            return Ok(Some(self.batch.clone()));
        }
        let mut header = BatchHeader { record_count: count as i32, max_timestamp_ms, ..self.batch.header };
        if let Some(horizon_ms) = new_horizon_ms {
            header.attributes |= DELETE_HORIZON;
            header.base_timestamp_ms = horizon_ms;
        }
        let (mut records, mut is_kept) = (Vec::with_capacity(bytes), is_kept.into_iter());
        self.walk(|record| {
            if is_kept.next() == Some(true) {
                let timestamp_delta = self.timestamp_of(&record).wrapping_sub(header.base_timestamp_ms);
                record::write_record(timestamp_delta, record.offset_delta, record.fields, &mut records);
            }
            Ok(())
        })?;
        // Longer timestamp deltas can push a batch over the limit, and then nobody could read it.
        let compression = if records.len() > DECOMPRESSED_BYTES_MAX {
            Compression::None
        } else {
            self.batch.compression()?
        };
        Ok(Some(RecordBatch::from_records(header, records, compression)))
    }

    fn walk<'a>(
        &'a self,
        mut visit: impl FnMut(EncodedRecord<'a>) -> Result<(), BatchError>,
    ) -> Result<(), BatchError> {
        let mut position = BodyPosition::default();
        while let Some(record) = self.read_at(&mut position)? {
            visit(record)?;
        }
        Ok(())
    }

    /// Reads the next record. Fails unless the records are as many as announced, and their offsets rise within the batch's range.
    fn read_at(&self, position: &mut BodyPosition) -> Result<Option<EncodedRecord<'_>>, BatchError> {
        let mut rest = &self.body[position.bytes..];
        let record = match (position.records < self.batch.record_count(), rest.is_empty()) {
            (true, false) => EncodedRecord::read(&mut rest)?,
            (false, true) => return Ok(None),
            (true, true) => {
                return Err(BatchError::invalid("it has fewer records than its header announces"));
            }
            (false, false) => {
                return Err(BatchError::invalid("it has more records than its header announces"));
            }
        };
        let delta = u64::try_from(record.offset_delta).unwrap_or(u64::MAX);
        if !(position.next_delta..self.batch.offset_count()).contains(&delta) {
            return Err(BatchError::invalid("a record's offset delta is out of order"));
        }
        let bytes = self.body.len() - rest.len();
        *position = BodyPosition { bytes, records: position.records + 1, next_delta: delta + 1 };
        Ok(Some(record))
    }

    fn timestamp_of(&self, record: &EncodedRecord<'_>) -> i64 {
        if self.batch.header.has(LOG_APPEND_TIME) {
            self.batch.header.max_timestamp_ms
        } else {
            self.batch.header.base_timestamp_ms.wrapping_add(record.timestamp_delta)
        }
    }

    fn summary_of<'a>(&self, record: &EncodedRecord<'a>) -> RecordSummary<'a> {
        let offset = self.batch.base_offset() + u64::from(record.offset_delta.cast_unsigned());
        RecordSummary { offset, key: record.key, is_tombstone: record.value.is_none() }
    }
}
