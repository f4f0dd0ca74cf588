//! Transfers within the memory budget of a node with 512 MiB.

use super::{BLOB_BYTES, for_seeds, put, put_in_parts};
use crate::model::path;
use crate::{SimulatedCluster, run};
use bytes::Bytes;
use chunks::CHUNK_BYTES;
use futures_util::{FutureExt, TryStreamExt};
use proto::Code;
use service_host::{BudgetHolder, MemoryClass, Reservation};
use service_objects::{ByteStream, Condition, Error, Hashes, ListRequest};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const BLOCK_BYTES: usize = 64 << 10;

/// Reserves all that readers and writers could still get at a node.
fn exhaust(cluster: &SimulatedCluster, node: u64) -> [Reservation; 2] {
    [MemoryClass::Read, MemoryClass::Write].map(|class| {
        let mut all = cluster.chunks(node).memory().account("others", class).empty();
        for bytes in [1 << 20, 1 << 10] {
            while all.try_grow(bytes).is_ok() {}
        }
        all
    })
}

/// Takes `expected` from a download at 80 kB/s. Returns the length of each piece.
async fn read_slowly(mut download: ByteStream, mut expected: &[u8]) -> Vec<usize> {
    let mut lengths = Vec::new();
    while let Some(piece) = download.try_next().await.unwrap() {
        expected = expected.strip_prefix(&piece[..]).expect("the file's next bytes");
        lengths.push(piece.len());
        sleep(Duration::from_millis(piece.len() as u64 / 80)).await;
    }
    assert!(expected.is_empty());
    lengths
}

/// A slow client's read-ahead shrinks to a block. 300 stalled clients leave most of the budget to other readers.
#[test]
fn slow_downloads_hold_little_and_finish() {
    for_seeds(0..1, async |cluster| {
        let (objects, data) = (cluster.objects(1), cluster.random_bytes(CHUNK_BYTES + 70_000));
        put_in_parts(&objects, "large", &[data.slice(..CHUNK_BYTES + 9), data.slice(CHUNK_BYTES + 9..)])
            .await;
        let object = objects.get(&path("large")).await.unwrap();
        let lengths = read_slowly(objects.download(&object, 7..u64::MAX).await.unwrap(), &data[7..]).await;
        assert!(
            lengths[0] > BLOCK_BYTES && lengths[3..].iter().all(|bytes| *bytes <= BLOCK_BYTES),
            "{lengths:?}"
        );

        let mut stalled = Vec::new();
        for _ in 0..300 {
            let mut download = objects.download(&object, 0..u64::MAX).await.unwrap();
            stalled.push((download.try_next().await.unwrap(), download));
        }
        let memory = cluster.chunks(1).memory().clone();
        assert!((300 * BLOCK_BYTES..36 << 20).contains(&memory.held_bytes()), "{:?}", memory.usage());
        assert!(objects.read_all(&object, u64::MAX).await.unwrap() == data);
        drop(stalled);
        cluster.wait_until("the memory is free", async || memory.held_bytes() == 0).await;
    });
}

/// Without memory, new requests get a retryable error and store nothing. A download that has begun finishes, one piece at a time.
#[test]
fn a_full_budget_refuses_only_new_requests() {
    for_seeds(0..1, async |cluster| {
        let (objects, data) = (cluster.objects(1), cluster.random_bytes(4 * BLOCK_BYTES));
        let object = put(&objects, "old", &data, &Condition::NONE).await.unwrap();
        cluster.settle().await;
        let mut begun = objects.download(&object, 0..u64::MAX).await.unwrap();
        let (_all, keys) = (exhaust(cluster, 1), cluster.keys(service_objects::SPACE));
        for refusal in [
            objects.download(&object, 0..1).await.err(),
            objects.read(&object, 0..1).try_next().await.err(),
            objects.read_all(&object, u64::MAX).await.err(),
            objects.list("bucket", &ListRequest::default()).await.err(),
            objects.list_buckets("", 1).await.err(),
            objects.stage(&path("new"), Some(1 << 30), Hashes::Md5).await.err(),
            put(&objects, "new", &data[..BLOB_BYTES], &Condition::NONE).await.err(),
        ] {
            assert!(
                matches!(&refusal, Some(Error::Store(error)) if error.code == Code::Overloaded),
                "{refusal:?}"
            );
        }
        assert_eq!(cluster.keys(service_objects::SPACE), keys);

        let unsent = begun.try_next().await.unwrap();
        assert!(timeout(Duration::from_secs(1), begun.try_next()).await.is_err());
        drop(unsent);
        read_slowly(begun, &data[BLOCK_BYTES..]).await;
    });
}

/// Callers that hold all memory of all nodes still write blobs, and read them from peers.
#[test]
fn blobs_need_no_second_reservation() {
    run(async {
        let cluster = SimulatedCluster::new(0, 4);
        let (_all, data) =
            ([1, 2, 3, 4].map(|node| exhaust(&cluster, node)), cluster.random_bytes(CHUNK_BYTES + 9));
        let mut writer = cluster.chunks(1).create(b"owner", None).await.unwrap();
        writer.write(data.clone()).await.unwrap();
        let staged = writer.finish().await.unwrap();
        for node in 1..=4 {
            let pieces = cluster.chunks(node).read(staged.blob(), 0..data.len() as u64);
            assert!(pieces.try_collect::<Vec<Bytes>>().await.unwrap().concat() == data);
        }
    });
}

/// While large uploads fill their account, a small one passes and a large one waits. It evicts no client that only pauses, but one
/// that has stalled.
#[test]
fn uploads_wait_for_clients_that_send_in_bursts() {
    for_seeds(0..1, async |cluster| {
        let stage = async |client: &BudgetHolder, bytes| {
            cluster.objects(1).with_holder(Some(client)).stage(&path("file"), Some(bytes), Hashes::Md5).await
        };
        let (mut uploads, late) = (Vec::new(), BudgetHolder::default());
        for _ in 0..18 {
            let client = BudgetHolder::default();
            uploads.push((stage(&client, 8 << 20).await.unwrap(), client));
        }
        for (_, client) in &uploads {
            client.upload().record_progress(1);
            client.upload().record_blocked();
        }
        drop(stage(&late, 100_000).await.unwrap());
        let close_evicted = async {
            for (seconds, left) in [(8, 18), (5, 17)] {
                sleep(Duration::from_secs(seconds)).await;
                uploads.retain(|(_, client)| client.evicted().now_or_never().is_none());
                assert_eq!(uploads.len(), left);
            }
        };
        assert!(tokio::join!(stage(&late, 8 << 20), close_evicted).0.is_ok());
    });
}
