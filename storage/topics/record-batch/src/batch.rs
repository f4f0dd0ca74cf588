//! A record batch: how it is accepted from a producer, and built. [`decoded`] reads and rewrites its records.

pub(crate) mod decoded;
pub(crate) mod expansion;

use crate::compression::Compression;
use crate::error::BatchError;
use crate::header::{
    self, BatchHeader, CODEC, CONTROL, DELETE_HORIZON, HEADER_BYTES, LENGTH_AT, LOG_APPEND_TIME, MAGIC_AT,
    TRANSACTIONAL,
};
use crate::record::{self, Record};
use bytes::{BufMut, Bytes, BytesMut};

/// An idempotent or transactional producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Producer {
    /// Assigned by the cluster; not negative.
    pub id: i64,
    /// A higher epoch fences the lower ones of the same id.
    pub epoch: i16,
}

/// One batch in Kafka's format. Clones share its bytes.
#[derive(Clone, Debug)]
pub struct RecordBatch {
    /// The whole batch, beginning with the encoding of `header`.
    bytes: Bytes,
    header: BatchHeader,
}

impl RecordBatch {
    /// Accepts exactly one batch from a producer. Checks the header and the CRC, but not the records.
    pub fn parse(bytes: Bytes) -> Result<Self, BatchError> {
        let (header, size) = BatchHeader::read(&bytes)?;
        header::verify_checksum(&bytes[..size])?;
        let fault = if size < bytes.len() {
            "a request may have only one batch for each partition"
        } else if i64::from(header.record_count) != i64::from(header.last_offset_delta) + 1 {
            "the number of records disagrees with the last offset delta"
        } else if header.has(CONTROL | DELETE_HORIZON | LOG_APPEND_TIME) {
            "it has an attribute that only a broker may set"
        } else if header.has(TRANSACTIONAL) && header.producer_id < 0 {
            "it is transactional and has no producer id"
        } else if header.producer_id >= 0 && (header.producer_epoch < 0 || header.base_sequence < 0) {
            "it has a producer id and a negative epoch or sequence"
        } else {
            let batch = Self { bytes, header };
            return batch.compression().map(|_| batch);
        };
        Err(BatchError::invalid(fault))
    }

    /// The batches that lie back to back in `stored`, without copying them or checking their CRCs. The
    /// iterator ends after an error.
    pub fn split(mut stored: Bytes) -> impl Iterator<Item = Result<Self, BatchError>> {
        std::iter::from_fn(move || {
            if stored.is_empty() {
                return None;
            }
            let next = BatchHeader::read(&stored);
            if next.is_err() {
                stored.clear();
            }
            Some(next.map(|(header, size)| Self { bytes: stored.split_to(size), header }))
        })
    }

    /// An uncompressed batch without a producer.
    ///
    /// # Panics
    /// If `records` is empty, or takes 2 GiB.
    pub fn encode(records: &[Record]) -> Self {
        let base_timestamp_ms = records.first().expect("a batch has at least one record").timestamp_ms;
        let record_count = i32::try_from(records.len()).expect("a batch is smaller than 2 GiB");
        let (mut body, mut fields) = (Vec::new(), Vec::new());
        let mut max_timestamp_ms = base_timestamp_ms;
        for (offset_delta, record) in (0..record_count).zip(records) {
            fields.clear();
            record::write_fields(record, &mut fields);
            let timestamp_delta = record.timestamp_ms.wrapping_sub(base_timestamp_ms);
            record::write_record(timestamp_delta, offset_delta, &fields, &mut body);
            max_timestamp_ms = max_timestamp_ms.max(record.timestamp_ms);
        }
        let header = BatchHeader {
            base_offset: 0,
            attributes: 0,
            last_offset_delta: record_count - 1,
            base_timestamp_ms,
            max_timestamp_ms,
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            record_count,
        };
        Self { bytes: header.write(&body), header }
    }

    /// The control batch that commits or aborts the producer's transaction in a partition.
    pub fn marker(producer: Producer, commit: bool, timestamp_ms: i64) -> Self {
        // The key is a version and the marker's type. The value is a version and the coordinator's epoch.
        let key = Bytes::copy_from_slice(&[0, 0, 0, u8::from(commit)]);
        let value = Bytes::from_static(&[0; 6]);
        let plain =
            Self::encode(&[Record { key: Some(key), value: Some(value), headers: vec![], timestamp_ms }]);
        plain.with_header(BatchHeader {
            attributes: CONTROL | TRANSACTIONAL,
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            ..plain.header
        })
    }

    /// A copy in which every record has the broker's timestamp.
    pub fn with_log_append_time(&self, timestamp_ms: i64) -> Self {
        let attributes = self.header.attributes | LOG_APPEND_TIME;
        self.with_header(BatchHeader { attributes, max_timestamp_ms: timestamp_ms, ..self.header })
    }

    /// A copy as an idempotent or transactional producer would send it.
    pub fn with_producer(&self, producer: Producer, base_sequence: i32, is_transactional: bool) -> Self {
        let transactional = if is_transactional { TRANSACTIONAL } else { 0 };
        self.with_header(BatchHeader {
            attributes: (self.header.attributes & !TRANSACTIONAL) | transactional,
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            base_sequence,
            ..self.header
        })
    }

    /// The whole batch.
    pub fn as_bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Appends a copy that has this base offset and the partition leader epoch 0.
    pub fn write_at(&self, base_offset: u64, out: &mut BytesMut) {
        out.reserve(self.bytes.len());
        out.put_u64(base_offset);
        out.put_slice(&self.bytes[LENGTH_AT..LENGTH_AT + size_of::<i32>()]);
        out.put_i32(0);
        out.put_slice(&self.bytes[MAGIC_AT..]);
    }

    /// The first offset that the batch covers.
    pub fn base_offset(&self) -> u64 {
        self.header.base_offset.cast_unsigned()
    }

    /// How many offsets the batch covers. Compaction does not change it.
    pub fn offset_count(&self) -> u64 {
        u64::from(self.header.last_offset_delta.cast_unsigned()) + 1
    }

    /// The offset after the last that the batch covers.
    pub fn end_offset(&self) -> u64 {
        self.base_offset() + self.offset_count()
    }

    /// How many records the header announces.
    pub fn record_count(&self) -> usize {
        self.header.record_count.cast_unsigned() as usize
    }

    /// The latest timestamp of the records, according to the header.
    pub fn max_timestamp_ms(&self) -> i64 {
        self.header.max_timestamp_ms
    }

    /// The producer, if it is idempotent or transactional.
    pub fn producer(&self) -> Option<Producer> {
        let BatchHeader { producer_id: id, producer_epoch: epoch, .. } = self.header;
        (id >= 0).then_some(Producer { id, epoch })
    }

    /// The producer's sequence number for the first record, or -1.
    pub fn base_sequence(&self) -> i32 {
        self.header.base_sequence
    }

    /// Whether the batch is part of a transaction. A marker is.
    pub fn is_transactional(&self) -> bool {
        self.header.has(TRANSACTIONAL)
    }

    /// Whether the batch is a marker, which consumers do not deliver.
    pub fn is_control(&self) -> bool {
        self.header.has(CONTROL)
    }

    /// Whether reading the records requires decompression.
    pub fn is_compressed(&self) -> bool {
        self.header.has(CODEC)
    }

    /// The codec of the records.
    pub fn compression(&self) -> Result<Compression, BatchError> {
        Compression::from_number((self.header.attributes & CODEC) as u8)
    }

    /// The time from which compaction may remove this batch's tombstones.
    pub fn delete_horizon_ms(&self) -> Option<i64> {
        self.header.has(DELETE_HORIZON).then_some(self.header.base_timestamp_ms)
    }

    fn from_records(mut header: BatchHeader, records: Vec<u8>, compression: Compression) -> Self {
        header.attributes = (header.attributes & !CODEC) | compression as u16;
        Self { bytes: header.write(&compression.compress(records)), header }
    }

    fn with_header(&self, header: BatchHeader) -> Self {
        Self { bytes: header.write(&self.bytes[HEADER_BYTES..]), header }
    }
}
