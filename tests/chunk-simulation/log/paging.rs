//! Reads that stop within a large batch.

use super::nodes::LogNodes;
use crate::{run, wait};
use client::Transaction;
use service_partitions::{Compression, Error, Record, RecordBatch, SPACE};

/// Only the first page reads and decodes the stored batch. The kept batch respects the partition's start, and goes when idle.
#[test]
fn a_batch_is_decoded_once() {
    for codec in [Compression::Snappy, Compression::None] {
        run(async {
            let nodes = LogNodes::new(1);
            let (log, partition) = (nodes.log(1), nodes.create("wide", &[]).await);
            let record =
                |offset: u64| Record { value: Some(vec![offset as u8; 3_000].into()), ..Record::default() };
            let batch = RecordBatch::encode(&Vec::from_iter((0..100).map(record)));
            log.append(&partition, batch.with_compression(codec).unwrap()).await.unwrap();
            let mut offset = log.read(&partition, 0, 1, 1 << 20).await.unwrap().next_offset;

            let entries = nodes
                .cluster
                .keys(SPACE)
                .into_iter()
                .map(|(key, _)| key)
                .filter(|key| key.contains("/entry/"));
            entries
                .fold(nodes.cluster.client(1).space(SPACE).transaction(), Transaction::delete)
                .commit()
                .await
                .unwrap();
            while offset < 100 {
                let page = log.read(&partition, offset, 11, 1 << 20).await.unwrap();
                assert!(page.records == Vec::from_iter((offset..offset + 11).map(|at| (at, record(at)))));
                offset = page.next_offset;
            }
            log.delete_records(&partition, 50).await.unwrap();
            assert!(matches!(log.read(&partition, 49, 1, 1).await, Err(Error::OffsetOutOfRange { .. })));
            let bounds = log.bounds(&partition).await.unwrap();
            assert!(log.is_within_decoded_batch(&partition, bounds, 50));
            wait(3).await;
            assert!(!log.is_within_decoded_batch(&partition, bounds, 50));
        });
    }
}
