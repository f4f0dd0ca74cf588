//! The Rust client on a real cluster whose shards move and whose nodes join: straight to the leaders, by its
//! own map.

use crate::support::{BackgroundLoad, Cli, ClusterExt, RunExt, until};
use client::{
    BATCH_CONTENT_TYPE, Client, EPOCH_HEADER, FORWARDED_HEADER, Operation, Request, Response, Transport,
    TransportError,
};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tests::{Cluster, Shape, http, rounds};

/// How many keys are written: several for every shard.
const KEYS: usize = 120;

/// An HTTP transport that counts forwarded requests, and records which node answered each read that follows a write.
#[derive(Debug, Default)]
struct Counting {
    forwarded: AtomicU64,
    followed: Mutex<BTreeMap<String, u64>>,
}

fn number<T: FromStr>(response: &reqwest::Response, header: &str) -> Option<T> {
    response.headers().get(header).and_then(|value| value.to_str().ok()?.parse().ok())
}

impl Transport for Counting {
    fn send<'a>(
        &'a self,
        request: Request<'a>,
    ) -> Pin<Box<dyn Future<Output = Result<Response, TransportError>> + Send + 'a>> {
        Box::pin(async move {
            let url = format!("http://{}{}", request.address, request.path);
            let builder = match request.body {
                Some(body) => http().post(url).header("content-type", BATCH_CONTENT_TYPE).body(body),
                None => http().get(url),
            };
            // Nothing is known of a request that failed: whatever its reason, it may have been sent.
            let unknown = |error: reqwest::Error| TransportError::NoAnswer(error.to_string());
            let response = builder.timeout(request.timeout).send().await.map_err(unknown)?;
            let (status, epoch) = (response.status().as_u16(), number(&response, EPOCH_HEADER));
            let forwarded = number(&response, FORWARDED_HEADER).unwrap_or(0);
            self.forwarded.fetch_add(u64::from(forwarded), Ordering::Relaxed);
            if status == 200 && request.path.contains("?token=") {
                let mut followed = self.followed.lock().expect("nothing panics under this lock");
                *followed.entry(request.address.to_owned()).or_default() += 1;
            }
            let body = response.bytes().await.map_err(unknown)?;
            Ok(Response { status, retry_after: None, epoch, forwarded, body })
        })
    }
}

fn key(number: usize) -> String {
    format!("key{number:03}")
}

/// Gets every key once, and returns how many of these requests were forwarded.
async fn detours(client: &Client, counting: &Counting) -> u64 {
    let before = counting.forwarded.load(Ordering::Relaxed);
    for got in client.batch((0..KEYS).map(|number| Operation::get(key(number)))).await {
        got.expect("a cluster that is well answers");
    }
    counting.forwarded.load(Ordering::Relaxed) - before
}

/// Waits until no shard moves are pending, and the client's requests go straight to the leaders.
async fn settle(cluster: &Cluster, client: &Client, counting: &Counting) {
    cluster.flotilla(0, "shard wait --for 50s").await;
    until("no request takes a detour any more", async || detours(client, counting).await == 0).await;
}

/// A client that follows its writes reads them from every replica, none misses one, and its token lets another program see
/// the same; also `flotilla kv`, whose token does so anywhere.
#[tokio::test(flavor = "multi_thread")]
async fn reads_follow_writes_to_any_replica() {
    let cluster = Cluster::start(Shape::default()).await;
    let counting = Arc::new(Counting::default());
    let client = Client::builder().seeds(cluster.seeds()).transport(counting.clone()).connect().await;
    let client = client.expect("a cluster that runs").following("").expect("no token is one");
    let other = cluster.client().await;
    for round in 0..rounds(300, 100) {
        let (key, value) = (key(round % 7), round.to_string());
        match round % 10 {
            9 => drop(client.transaction().put(&key, &value).commit().await.expect("a transaction")),
            _ => drop(client.put(&key, &value).await.expect("a write")),
        }
        let seen = client.get(&key).await.expect("a read").expect("it was written");
        assert_eq!(seen.bytes, value, "round {round}");
        if let Some(token) = client.token() {
            let seen = other.following(token).expect("a token").get(&key).await.expect("a read");
            assert_eq!(seen.expect("it was written").bytes, value, "round {round}, another program");
        }
    }
    let answered = counting.followed.lock().expect("nothing panicked").clone();
    assert_eq!(answered.len(), 3, "each node has answered some: {answered:?}");

    let nodes = cluster.seeds();
    let written = Cli::new(&nodes[0]).json("kv put k v").await;
    let token = written["token"].as_str().expect("a token");
    let third = Cli::new(&nodes[2]);
    assert_eq!(third.text(&["kv", "get", "k", "--token", token]).await, "v");
    third.run("kv get k --token sesame").await.expect(1, &["sesame"]);
}

/// While groups come and go, the client is answered every call and every append takes effect once; each time
/// the shards are at rest again its calls go straight to the leaders. It was connected before a node joined,
/// and knows of it.
#[tokio::test(flavor = "multi_thread")]
async fn the_client_follows_the_map() {
    let settings = vec!["shards=24".to_owned()];
    let mut cluster = Cluster::start(Shape { groups: 2, settings, ..Shape::default() }).await;
    let counting = Arc::new(Counting::default());
    let client = Client::builder().seeds(cluster.seeds()).transport(counting.clone());
    let client = client.connect().await.expect("the cluster is ready");
    for done in
        client.batch((0..KEYS).map(|number| Operation::put(key(number), "", Default::default()))).await
    {
        done.expect("the cluster is ready");
    }
    settle(&cluster, &client, &counting).await;
    // Each writer appends to every fourth key in turn.
    let writers =
        BackgroundLoad::start(client.clone(), 4, rounds(0, 20), |client, writer, step| async move {
            let (number, round) = ((writer + 4 * step) % KEYS, 4 * step / KEYS);
            client.append(key(number), format!("{round},")).await.expect("calls do not notice moves");
        });
    cluster.flotilla(0, "group add").await;
    cluster.flotilla(0, "shard wait --for 50s").await;
    cluster.flotilla(0, "group remove 1").await;
    cluster.flotilla(0, "shard wait --for 50s").await;
    for (writer, steps) in writers.stop().await.into_iter().enumerate() {
        for (first_step, number) in (writer..KEYS).step_by(4).enumerate() {
            let all: String =
                (first_step..steps).step_by(KEYS / 4).map(|step| format!("{},", 4 * step / KEYS)).collect();
            let value = client.get(key(number)).await.expect("answered").expect("written");
            assert_eq!(value.bytes, all, "{}", key(number));
        }
    }
    settle(&cluster, &client, &counting).await;
    cluster.join(4, &[1]).await;
    until("the client has heard of the new node", async || {
        let view = client.cluster().await.expect("answered");
        view.nodes.iter().any(|node| node.id.0 == 4)
    })
    .await;
}
