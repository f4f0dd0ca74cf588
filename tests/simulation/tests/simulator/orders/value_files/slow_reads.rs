//! Disks whose reads hang or are slow.

use super::{KEYS, NODES, TieredCluster, VALUE_BYTES, key, value};
use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use simulated_cluster::host;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const OUTAGE_MAX: Duration = Duration::from_secs(5);

/// A cluster with all values on disk, and its leader.
async fn cold_cluster() -> (TieredCluster, u64) {
    let store = TieredCluster::start(1).await;
    store.evict_all(&NODES).await;
    let leader = store.leader().await;
    (store, leader)
}

async fn get(store: &TieredCluster, node: u64, number: usize) -> Bytes {
    store.cluster.exchange(node, Method::GET, &format!("/v1/kv/{}", key(number)), "").await.body
}

/// The other replicas answer for a leader whose reads hang, before it hands over. Nothing counts as damaged.
#[tokio::test(start_paused = true)]
async fn peers_answer_for_a_hanging_disk() {
    let (store, leader) = cold_cluster().await;
    store.cluster.disk(leader).set_read_delay(Duration::MAX);
    let reads = join_all((0..100).map(|number| get(&store, leader, number)));
    let values = timeout(Duration::from_secs(1), reads).await.unwrap();
    assert_eq!(values, Vec::from_iter((0..100).map(|number| value(number, 0))));
    assert_eq!(store.stats(leader).damaged_files, 0);
}

/// A hanging read of a revision that no other replica has any more is repeated at the next leader.
#[tokio::test(start_paused = true)]
async fn a_hanging_read_of_an_overwritten_value_follows_the_leader() {
    let (store, leader) = cold_cluster().await;
    store.cluster.disk(leader).set_read_delay(Duration::MAX);
    let overwrite = async {
        sleep(Duration::from_millis(100)).await;
        store.client.put(key(0), value(0, 1)).await.unwrap();
    };
    let (read, ()) = tokio::join!(timeout(OUTAGE_MAX, get(&store, leader, 0)), overwrite);
    assert_eq!(read.unwrap(), value(0, 1));
}

/// If all disks are equally slow, few reads reach another replica.
#[tokio::test(start_paused = true)]
async fn equally_slow_disks_get_few_hedged_reads() {
    const READS: usize = 120;
    let (store, leader) = cold_cluster().await;
    NODES.into_iter().for_each(|node| store.cluster.disk(node).set_read_delay(Duration::from_millis(600)));
    let received = || store.cluster.network.counters(&host(leader % 3 + 1), &host(leader)).bytes;
    let before = received();
    let values = join_all((0..READS).map(|number| get(&store, leader, number))).await;
    assert_eq!(values, Vec::from_iter((0..READS).map(|number| value(number, 0))));
    // Late replies count too.
    sleep(Duration::from_secs(2)).await;
    assert!(received() - before < (READS * VALUE_BYTES / 2) as u64, "{} bytes", received() - before);
}

/// Eviction, for which new data waits, goes on although the extents that it would merge cannot be read.
#[tokio::test(start_paused = true)]
async fn hanging_reads_stop_no_eviction() {
    let (mut store, leader) = cold_cluster().await;
    let follower = leader % 3 + 1;
    store.cluster.disk(follower).set_read_delay(Duration::MAX);
    store.client.append(key(0), value(0, 1)).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let evicted_bytes = store.stats(follower).evicted_bytes;
    store.write(KEYS..KEYS + 20, 0).await;
    store.until("new values are evicted", || store.stats(follower).evicted_bytes > evicted_bytes).await;
}
