//! A record, its form in the HTTP API, and the partition that its key selects.

use crate::operation::copy_to_bytes;
use base64::engine::general_purpose::STANDARD;
use base64::{DecodeError, Engine};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The size of the header of Kafka's record batch.
pub(super) const BATCH_HEADER_BYTES: usize = 61;

/// The most that a record in a batch needs for its length, attributes, time, offset, and the lengths of its parts.
const RECORD_OVERHEAD_BYTES_MAX: usize = 36;

/// The most that a header needs for the lengths of its name and value.
const HEADER_OVERHEAD_BYTES_MAX: usize = 10;

/// A record of a topic. The default has neither a key nor a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// Records with the same key go to the same partition.
    pub key: Option<Bytes>,
    /// In a compacted topic, `None` deletes the key.
    pub value: Option<Bytes>,
    /// Names and values; a name may repeat.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// A Unix time. With `None`, the record gets the time at which it is appended.
    pub timestamp_ms: Option<i64>,
    /// The partition to produce to. With `None`, the key selects it; records without a key go to any one.
    pub partition: Option<u32>,
}

impl Record {
    /// A record with this value and no key.
    pub fn new(value: impl AsRef<[u8]>) -> Self {
        Self { value: Some(copy_to_bytes(value)), ..Self::default() }
    }

    /// Sets the key.
    #[must_use]
    pub fn with_key(self, key: impl AsRef<[u8]>) -> Self {
        Self { key: Some(copy_to_bytes(key)), ..self }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        self.headers.push((name.into(), Some(copy_to_bytes(value))));
        self
    }

    /// Sets the Unix time.
    #[must_use]
    pub fn with_timestamp_ms(self, timestamp_ms: i64) -> Self {
        Self { timestamp_ms: Some(timestamp_ms), ..self }
    }

    /// Sets the partition, whatever the key.
    #[must_use]
    pub fn with_partition(self, partition: u32) -> Self {
        Self { partition: Some(partition), ..self }
    }

    /// The most bytes that the record takes in a batch, or in an inbox entry.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let headers =
            self.headers.iter().map(|(name, value)| HEADER_OVERHEAD_BYTES_MAX + name.len() + length(value));
        RECORD_OVERHEAD_BYTES_MAX + length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }
}

/// The partition that Kafka's Java client chooses for `key`.
///
/// # Panics
/// If `partitions` is 0.
pub fn partition_for_key(key: &[u8], partitions: u32) -> u32 {
    (murmur2(key) & 0x7fff_ffff) % partitions
}

/// MurmurHash2 with Kafka's seed.
fn murmur2(bytes: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const MULTIPLIER: u32 = 0x5bd1_e995;
    let (words, tail) = bytes.as_chunks::<4>();
    let mut hash = SEED ^ bytes.len() as u32;
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        hash = hash.wrapping_mul(MULTIPLIER) ^ (word ^ (word >> 24)).wrapping_mul(MULTIPLIER);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| (word << 8) | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(MULTIPLIER);
    hash ^ (hash >> 15)
}

/// A record in the HTTP API. With `b64`, its key and all its values are base64.
#[derive(Serialize, Deserialize)]
pub(super) struct RecordJson {
    pub(super) partition: u32,
    #[serde(default, skip_serializing)]
    pub(super) offset: u64,
    timestamp_ms: Option<i64>,
    key: Option<String>,
    value: Option<String>,
    #[serde(default)]
    headers: Vec<HeaderJson>,
    #[serde(default)]
    b64: bool,
}

#[derive(Serialize, Deserialize)]
struct HeaderJson {
    name: String,
    value: Option<String>,
}

impl RecordJson {
    pub(super) fn new(record: Record, partition: u32) -> Self {
        let encode = |bytes: Option<Bytes>| bytes.map(|bytes| STANDARD.encode(bytes));
        let headers =
            record.headers.into_iter().map(|(name, value)| HeaderJson { name, value: encode(value) });
        Self {
            partition,
            offset: 0,
            timestamp_ms: record.timestamp_ms,
            key: encode(record.key),
            value: encode(record.value),
            headers: headers.collect(),
            b64: true,
        }
    }

    /// The record names no partition, so that its key selects one if it is produced to another topic.
    pub(super) fn into_record(self) -> Result<Record, DecodeError> {
        let b64 = self.b64;
        let decode = |text: Option<String>| {
            text.map(|text| if b64 { STANDARD.decode(text).map(Bytes::from) } else { Ok(text.into()) })
                .transpose()
        };
        let headers = self.headers.into_iter().map(|HeaderJson { name, value }| Ok((name, decode(value)?)));
        Ok(Record {
            key: decode(self.key)?,
            value: decode(self.value)?,
            headers: headers.collect::<Result<_, DecodeError>>()?,
            timestamp_ms: self.timestamp_ms,
            partition: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys of every length modulo four select the partitions that Kafka's clients select.
    #[test]
    fn keys_hash_as_in_kafka() {
        let partitions =
            ["", "a", "ab", "abc", "abcd", "straße/42"].map(|key| partition_for_key(key.as_bytes(), 1000));
        assert_eq!(partitions, [681, 524, 434, 107, 100, 645]);
    }
}
