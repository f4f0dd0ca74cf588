//! Five nodes are killed, paused and partitioned while 20 clients upload through S3 and tus.
//!
//! `FLOTILLA_TEST_FAULT_SECONDS` makes the faults last longer; the nodes then need about 10 MB of disk per second.

mod uploader;

use crate::support::{NodeExt, until};
use common::btree::CollectBTree;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tests::{Cluster, Dice, Fault, ProxiedPeerNetwork, Shape, eventually, http, rounds};
use tokio::time::{Instant, sleep};
use uploader::{BUCKET, Endpoint, History, POOL_BYTES, Protocol, Uploader, Workload};

const NODES: u64 = 5;
const CLIENTS: u64 = 20;

/// The faults go on until each protocol has this many acknowledged uploads, and as many files were read back in all, so a slow machine
/// tests as much as a fast one.
const ACKNOWLEDGED_MIN: usize = 30;

/// The uploads of each protocol that must succeed before the next fault, so that it hits a cluster at work.
const PROGRESS: usize = 5;

/// Every acknowledged file reads back byte for byte: at a random node right after its upload, and at the end with one more node down.
/// Every other file is absent or whole.
#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_file_is_lost() {
    let mut dice = Dice::roll("no_acknowledged_file_is_lost");
    let duration = Fault::test_duration(rounds(14, 0));
    let (mut cluster, network, endpoints) = start_cluster().await;
    let workload = Arc::new(Workload {
        endpoints,
        pool: dice.bytes(POOL_BYTES).into(),
        acknowledged: Protocol::ALL.map(|_| AtomicUsize::new(0)),
        read_back: AtomicUsize::new(0),
        is_over: AtomicBool::new(false),
    });
    let start_client = |id| common::task::spawn(Uploader::new(id, dice.draw(), workload.clone()).run());
    let clients: Vec<_> = (0..CLIENTS).map(start_client).collect();

    let end = Instant::now() + duration;
    let acknowledged = || workload.acknowledged.each_ref().map(|count| count.load(Ordering::Relaxed));
    let lowest_count =
        || acknowledged().into_iter().fold(workload.read_back.load(Ordering::Relaxed), usize::min);
    while Instant::now() < end || lowest_count() < ACKNOWLEDGED_MIN {
        for fault in Fault::ALL {
            let before = acknowledged();
            let has_progressed =
                || iter::zip(acknowledged(), before).all(|(now, before)| now >= before + PROGRESS);
            until("uploads of every protocol succeed", async || has_progressed()).await;
            let victims: BTreeSet<u64> =
                (0..dice.within(1..3)).map(|_| dice.within(1..NODES + 1)).collect_set();
            let duration = Duration::from_millis(dice.within(1000..2600));
            println!("{fault:?} of {victims:?} for {duration:?}");
            fault.inject(&victims, &mut cluster, &network, async || sleep(duration).await).await;
        }
    }
    workload.is_over.store(true, Ordering::Relaxed);
    let mut files = BTreeMap::new();
    for client in clients {
        files.extend(client.await.expect("the client got only valid responses"));
    }
    let failed: usize = files.values().map(|history| history.unacknowledged.len()).sum();
    println!("acknowledged for {:?}: {:?}; failed: {failed}", Protocol::ALL, acknowledged());

    // An acknowledged file is on two nodes, so the loss of any one must not matter.
    let victim = dice.within(1..NODES + 1);
    cluster.node(victim).kill().await;
    let survivors = workload.endpoints.iter().zip(1..).filter(|(_, node)| *node != victim);
    let checks = stream::iter(files.iter().zip(survivors.cycle()));
    checks
        .for_each_concurrent(8, |((key, history), (endpoint, _))| check(endpoint, key, history, &workload))
        .await;
}

async fn start_cluster() -> (Cluster, ProxiedPeerNetwork, Vec<Endpoint>) {
    let shape = Shape { nodes: NODES as u16, groups: 2, ..Shape::default() }.with_few_shards();
    let mut cluster = Cluster::prepare(&shape);
    let network = ProxiedPeerNetwork::interpose(&mut cluster).await;
    let mut endpoints = Vec::new();
    for id in 1..=NODES {
        let node = cluster.node(id);
        let s3 = node.enable("s3");
        endpoints.push(Endpoint { http: format!("http://{}", node.http()), s3: format!("http://{s3}") });
    }
    cluster.start_all().await;
    eventually("the bucket exists", || async {
        let status = http().put(format!("{}/{BUCKET}", endpoints[0].s3)).send().await.ok()?.status();
        (status.is_success() || status == 409).then_some(())
    })
    .await;
    (cluster, network, endpoints)
}

async fn check(endpoint: &Endpoint, key: &str, history: &History, workload: &Workload) {
    let stored = eventually(&format!("{key} can be read"), || endpoint.download(key)).await;
    history.assert_allows(key, stored, &workload.pool);
}
