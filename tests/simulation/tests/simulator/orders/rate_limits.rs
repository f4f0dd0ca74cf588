//! Rate limits hold for the cluster as a whole, and clients adapt to them.

use super::cluster::Cluster;
use client::{Operation, WritePrecondition};
use futures_util::future::join_all;
use hyper::Method;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

async fn set_limit(cluster: &Cluster, per_second: Option<u32>) {
    let body = json!({"space": "default", "per_second": per_second}).to_string();
    assert_eq!(cluster.ask_node(2, Method::PUT, "/v1/cluster/rate-limits", &body).await.0, 200);
    sleep(Duration::from_secs(2)).await;
}

/// Sends each of `nodes` 20 reads a second for 10 s, and returns how many were served.
async fn served_reads(cluster: &Cluster, nodes: &[u64]) -> usize {
    let mut served = 0;
    for _ in 0..200 {
        let reads =
            nodes.iter().map(|node| cluster.exchange(*node, Method::GET, "/v1/kv/k?consistency=stale", ""));
        let (replies, ()) = tokio::join!(join_all(reads), sleep(Duration::from_millis(50)));
        served += replies.iter().filter(|reply| reply.status != 429).count();
    }
    served
}

/// One node or three serve the same rate, also while the ledger's node hangs.
#[tokio::test(start_paused = true)]
async fn a_limit_holds_for_the_whole_cluster() {
    let cluster = Cluster::settled().await;
    set_limit(&cluster, Some(10)).await;
    let mut served = vec![served_reads(&cluster, &[1, 2, 3]).await, served_reads(&cluster, &[3]).await];
    cluster.freeze(1);
    served.push(served_reads(&cluster, &[2, 3]).await);
    assert!(served.iter().all(|count| (90..=120).contains(count)), "{served:?}");
    set_limit(&cluster, None).await;
    assert_eq!(served_reads(&cluster, &[3]).await, 200);
}

/// Each item of a batch counts, and `Retry-After` says when it is paid for. The Rust client waits that long, and keeps its lease.
#[tokio::test(start_paused = true)]
async fn clients_wait_for_a_batch_to_be_paid() {
    let cluster = Cluster::settled().await;
    let client = cluster.connect(1).await;
    set_limit(&cluster, Some(10)).await;
    let (mut lease, began) = (client.lease(Duration::from_secs(2)).await.unwrap(), Instant::now());
    let puts = (0..55).map(|key| Operation::put(format!("k{key}"), "v", WritePrecondition::Any));
    assert!(client.batch(puts).await.iter().all(Result::is_ok));
    let refused = cluster.exchange(1, Method::PUT, "/v1/kv/refused", "v").await;
    assert_eq!((refused.status.as_u16(), refused.headers["retry-after"].to_str().unwrap()), (429, "5"));
    let renewals = async {
        for _ in 0..8 {
            lease.keep_alive().await.unwrap();
            sleep(Duration::from_millis(300)).await;
        }
    };
    let (read, committed, ()) =
        tokio::join!(client.get("refused"), client.transaction().put("t", "v").commit(), renewals);
    assert!(read.unwrap().is_none() && committed.unwrap().held);
    assert_eq!(client.delete_prefix("k").await, Ok(55));
    assert!((9..12).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}
