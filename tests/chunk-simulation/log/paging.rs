//! Reads that stop within a large batch, and reads that followers share.

use super::nodes::LogNodes;
use crate::{join_overlapping, run, wait};
use client::Transaction;
use common::btree::CollectBTree;
use service_partitions::{Compression, Error, Isolation, Record, RecordBatch, SPACE};
use std::time::Duration;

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

/// Followers of one offset share its bytes, and see each append and each new topic of the same name and size.
#[test]
fn followers_share_a_page() {
    run(async {
        let nodes = LogNodes::new(1);
        let log = nodes.log(1);
        // So that the reads overlap.
        let delay_read = || nodes.cluster.stall_next_read("/entry/", Duration::from_millis(10));
        for filler in [1_u8, 2] {
            let partition = nodes.create("followed", &[]).await;
            let record = Record { value: Some(vec![filler; 3_000].into()), ..Record::default() };
            let batch = RecordBatch::encode(std::slice::from_ref(&record))
                .with_compression(Compression::Snappy)
                .unwrap();
            for end in 1..=2 {
                log.append(&partition, batch.clone()).await.unwrap();
                let bounds = log.bounds(&partition).await.unwrap();
                delay_read();
                let fetches =
                    (0..50).map(|_| log.fetch(&partition, bounds, 0, 1 << 20, Isolation::ReadCommitted));
                let fetched = Vec::from_iter(join_overlapping(fetches).await.into_iter().map(Result::unwrap));
                assert!(fetched.iter().all(|it| it.next_offset == end && it.batches.as_ptr() == fetched[0].batches.as_ptr()));

                delay_read();
                let reads = (0..50).map(|_| log.read(&partition, 0, 10, 1 << 20));
                let pages = Vec::from_iter(join_overlapping(reads).await.into_iter().map(Result::unwrap));
                assert!(pages.iter().all(|page| page.next_offset == end && page.records[0].1 == record));
                let copies =
                    pages.iter().map(|page| page.records[0].1.value.as_ref().unwrap().as_ptr()).collect_set();
                assert_eq!(copies.len(), 1);
            }
            log.delete_topic("followed").await.unwrap();
        }
    });
}
