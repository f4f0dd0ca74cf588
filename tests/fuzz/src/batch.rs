//! A record batch from a Kafka producer. Whatever the log accepts, consumers and compaction can read.

use bytes::{Bytes, BytesMut};
use record_batch::RecordBatch;

const BASE_OFFSET: u64 = 1_000;

/// Without the right length and checksum, no input would reach the codecs and the records.
fn seal(input: &[u8]) -> Bytes {
    let mut batch = input.to_vec();
    if batch.len() >= 21 {
        let length = batch.len() as u32 - 12;
        let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &batch[21..]) as u32;
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
    }
    batch.into()
}

fn produce(input: &[u8]) {
    let validated = RecordBatch::parse(seal(input)).and_then(|batch| batch.validated(false));
    let Ok((batch, timestamps)) = validated else { return };
    let mut log = BytesMut::new();
    batch.write_at(BASE_OFFSET, &mut log);
    let stored = RecordBatch::split(log.freeze()).next().expect("one batch").expect("a valid header");
    assert_eq!(stored.max_timestamp_ms(), *timestamps.end());
    let mut records = stored.records().expect("an accepted batch decodes");
    assert!(records.iter().map(|(offset, _)| *offset).eq(BASE_OFFSET..stored.end_offset()));

    let compacted = stored.retain(Some(0), |record| record.offset.is_multiple_of(2));
    let compacted = compacted.expect("an accepted batch decodes").expect("the first record stays");
    records.retain(|(offset, _)| offset.is_multiple_of(2));
    assert_eq!(compacted.records(), Ok(records));
}

/// Panics if the input shows a fault.
pub(crate) fn check(input: &[u8]) {
    produce(input);
    // Stored batches are read without a check of their checksums.
    for batch in RecordBatch::split(Bytes::copy_from_slice(input)).flatten() {
        drop(batch.for_each_summary(|record| assert!(record.offset < batch.end_offset())));
    }
}

/// Record batches from Kafka clients, in every codec.
pub(crate) fn samples() -> Vec<Vec<u8>> {
    let lines = include_str!("../../../storage/topics/record-batch/src/client_batches.txt").lines();
    let decode = |hex: &str| {
        (0..hex.len()).step_by(2).filter_map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok()).collect()
    };
    lines
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit(' ').next())
        .map(decode)
        .collect()
}
