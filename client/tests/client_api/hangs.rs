//! One node hangs: waits leave it within three seconds, calls avoid it until it is ready, and slow nodes are not left.

use crate::network::Network;
use bytes::Bytes;
use flotilla_client::{
    Client, ClusterTopology, Config, Consistency, Error, LocalTransport, Request, Response,
    StreamingResponse, Transport, TransportError, WatchTarget,
};
use futures_util::future::{BoxFuture, join_all, pending};
use futures_util::stream::{self, StreamExt};
use proto::request::{Operation, Reply};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(10);

/// Adds watches, topics and readiness to the simulated cluster.
#[derive(Debug)]
struct Nodes {
    network: Network,
    sends_keep_alives: bool,
    has_news: AtomicBool,
    rejects_token: AtomicBool,
    /// Nodes that run but apply nothing.
    stalled: Mutex<BTreeSet<u64>>,
    /// The delay before a node handles each request.
    latency: Mutex<Duration>,
    /// The node and path of each request.
    requests: Mutex<Vec<(u64, String)>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no test panics under a lock")
}

fn response(status: u16, body: &'static str) -> Response {
    Response { status, body: body.into(), ..Response::default() }
}

impl Nodes {
    async fn connect(sends_keep_alives: bool, seed: u64) -> (Client, Arc<Self>) {
        let nodes = Arc::new(Self {
            network: Network::calm(),
            sends_keep_alives,
            has_news: AtomicBool::new(false),
            rejects_token: AtomicBool::new(false),
            stalled: Mutex::default(),
            latency: Mutex::default(),
            requests: Mutex::default(),
        });
        // As the command line has it with a long `--timeout`: that must not slow the detector.
        let config = Config { seed: Some(seed), attempt_timeout: 6 * SECOND, ..Config::default() };
        let builder = nodes.network.builder(config);
        (builder.transport(nodes.clone()).connect().await.expect("a calm network answers"), nodes)
    }

    /// Logs a request; its node.
    fn log(&self, address: &str, path: &str) -> u64 {
        let node = address[1..2].parse().expect("nN:1");
        lock(&self.requests).push((node, path.to_owned()));
        node
    }

    /// The nodes that received requests for paths with `prefix`, in order.
    fn asked(&self, prefix: &str) -> Vec<u64> {
        let requests = lock(&self.requests);
        requests.iter().filter(|(_, path)| path.starts_with(prefix)).map(|(node, _)| *node).collect()
    }

    fn is_current(&self, node: u64) -> bool {
        !self.network.state().hung.contains(&node) && !lock(&self.stalled).contains(&node)
    }

    async fn news_at(&self, node: u64) {
        while !(self.has_news.load(Ordering::Relaxed) && self.is_current(node)) {
            sleep(TICK).await;
        }
    }
}

impl Transport for Nodes {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(async move {
            let node = self.log(request.address, request.path);
            let latency = *lock(&self.latency);
            sleep(latency).await;
            if request.path != "/readyz" && self.rejects_token.load(Ordering::Relaxed) {
                return Ok(response(401, ""));
            }
            match request.path == "/readyz" && lock(&self.stalled).contains(&node) {
                true => Ok(response(503, "")),
                false => self.network.send(request).await,
            }
        })
    }

    fn send_long_poll<'a>(
        &'a self,
        request: Request<'a>,
        on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(async move {
            let node = self.log(request.address, request.path);
            while timeout(SECOND, self.news_at(node)).await.is_err() {
                if self.sends_keep_alives && self.is_current(node) {
                    on_keep_alive();
                }
            }
            Ok(response(
                200,
                r#"  {"changes":[{"type":"put","key":"k","shard":0,"revision":1}],"token":"t"}"#,
            ))
        })
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<StreamingResponse, TransportError>> {
        Box::pin(async move {
            if !self.is_current(self.log(address, path)) {
                pending::<()>().await;
            }
            let message = self.has_news.load(Ordering::Relaxed).then_some("data: {\"topic\":\"a\"}\n\n");
            let events =
                ["data: {}\nid: 7\n\n"].into_iter().chain(message).map(|event| Ok(Bytes::from(event)));
            Ok((200, stream::iter(events).chain(stream::pending()).boxed()))
        })
    }
}

/// The node n1, which embeds a client, and serves only the cluster view. It counts the other requests.
#[derive(Debug)]
struct UnreadyNode(ClusterTopology, AtomicUsize);

impl LocalTransport for UnreadyNode {
    fn address(&self) -> &str {
        &self.0.nodes[0].http
    }

    fn send<'a>(
        &'a self,
        request: proto::request::Request<'a>,
        _on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<Reply, proto::Error>> {
        match request.operation {
            Operation::Cluster => Box::pin(async move { Ok(Reply::Cluster(self.0.clone())) }),
            _ => {
                self.1.fetch_add(1, Ordering::Relaxed);
                Box::pin(pending())
            }
        }
    }
}

/// A client still asks its own node after a watch has left it, as when the node has restarted without the group of the tokens.
#[tokio::test(start_paused = true)]
async fn the_own_node_is_never_skipped() {
    let (remote, nodes) = Nodes::connect(true, 1).await;
    let local = Arc::new(UnreadyNode(remote.cluster().await.unwrap(), AtomicUsize::new(0)));
    let builder = nodes.network.builder(Config::default()).transport(nodes.clone());
    let client = builder.with_local_transport(local).connect().await.unwrap();
    lock(&nodes.stalled).insert(1);
    nodes.has_news.store(true, Ordering::Relaxed);
    client.watch_from(WatchTarget::key("k"), "t").next().await.unwrap();
    nodes.rejects_token.store(true, Ordering::Relaxed);
    assert_eq!(client.cluster().await.unwrap().nodes.len(), 3);
}

/// At the client's own node, a read that hangs holds back none of another consistency.
#[tokio::test(start_paused = true)]
async fn the_own_node_has_a_lane_for_each_consistency() {
    let (remote, nodes) = Nodes::connect(true, 1).await;
    let local = Arc::new(UnreadyNode(remote.cluster().await.unwrap(), AtomicUsize::new(0)));
    let builder = nodes.network.builder(Config { batches_per_node: 1, ..Config::default() });
    let client = builder.with_local_transport(local.clone()).connect().await.unwrap();
    let readers = [Consistency::Linearizable, Consistency::Follower, Consistency::Stale { lag_ms_max: None }]
        .map(|consistency| client.with_consistency(consistency));
    assert!(timeout(TICK, join_all(readers.iter().map(|reader| reader.get("k")))).await.is_err());
    assert_eq!(local.1.load(Ordering::Relaxed), 3);
}

/// A watch stays at a healthy node and leaves a frozen or stalled one in time, with and without keep-alives, although its
/// caller drops each call of `next` after 100 ms.
#[tokio::test(start_paused = true)]
async fn a_watch_leaves_a_node_that_hangs() {
    for (sends_keep_alives, is_frozen) in [(true, true), (true, false), (false, true), (false, false)] {
        let (client, nodes) = Nodes::connect(sends_keep_alives, 1).await;
        let mut watch = client.watch_from(WatchTarget::key("k"), "t");
        assert!(timeout(10 * SECOND, watch.next()).await.is_err());
        let [node] = nodes.asked("/v1/watch")[..] else { panic!("the watch left a healthy node") };
        assert_eq!(nodes.asked("/readyz").is_empty(), sends_keep_alives, "keep-alives replace probes");
        match is_frozen {
            true => nodes.network.state().hung.insert(node),
            false => lock(&nodes.stalled).insert(node),
        };
        nodes.has_news.store(true, Ordering::Relaxed);
        let began = Instant::now();
        while !matches!(timeout(10 * TICK, watch.next()).await, Ok(Ok(_))) {
            assert!(began.elapsed() < DELAY_MAX, "keep-alives: {sends_keep_alives}, frozen: {is_frozen}");
        }
        for _ in 0..20 {
            timeout(TICK, watch.next()).await.expect("the node is avoided").unwrap();
            sleep(SECOND).await;
        }
    }
}

/// A silent node costs a client one wait, whatever it calls, and is used again once a probe succeeds.
#[tokio::test(start_paused = true)]
async fn a_silent_node_is_avoided_until_it_is_ready() {
    let (client, nodes) = Nodes::connect(true, 1).await;
    nodes.network.state().forwarding = true;
    nodes.network.state().hung.insert(1);
    let mut waited = Duration::ZERO;
    for _ in 0..30 {
        let began = Instant::now();
        client.append("k", "x").await.unwrap();
        client.lease(10 * SECOND).await.unwrap();
        client.get_from_any_node("/v1/status").await.unwrap();
        waited += began.elapsed();
        sleep(SECOND).await;
    }
    assert!(waited < 2 * SECOND, "{waited:?}");
    assert_eq!(nodes.network.value("k").len(), 30, "each write took effect once");
    nodes.network.state().hung.clear();
    for _ in 0..30 {
        client.lease(10 * SECOND).await.unwrap();
        sleep(SECOND / 2).await;
    }
    assert!(nodes.asked("/v1/leases").contains(&1));
}

/// A cluster whose nodes all answer late has no silent node: no request is sent twice.
#[tokio::test(start_paused = true)]
async fn a_loaded_cluster_keeps_its_requests() {
    let (client, nodes) = Nodes::connect(true, 1).await;
    *lock(&nodes.latency) = Duration::from_millis(1_900);
    for _ in 0..10 {
        client.put("k", "v").await.unwrap();
        client.lease(10 * SECOND).await.unwrap();
        sleep(5 * SECOND).await;
    }
    assert_eq!((nodes.asked("/v1/batch").len(), nodes.asked("/v1/leases").len()), (10, 10));
}

/// A write that cannot be repeated avoids a node that hangs already. If its node hangs with it, it ends as unknown in time and
/// is not sent again.
#[tokio::test(start_paused = true)]
async fn an_unrepeatable_write_is_sent_once() {
    for seed in 0..8 {
        let (client, nodes) = Nodes::connect(true, seed).await;
        nodes.network.state().hung.insert(2);
        let began = Instant::now();
        // The simulated cluster has no answer to a transaction that the client can read.
        let sent = client.transaction().put("k", "v").commit().await;
        assert!(
            matches!(&sent, Err(Error::Indeterminate { last, .. }) if last.starts_with("answer is none"))
        );
        assert!(matches!(nodes.asked("/v1/txn")[..], [1 | 3]) && began.elapsed() < DELAY_MAX);
    }
    let (client, nodes) = Nodes::connect(true, 1).await;
    for address in ["n1:1", "n2:1", "n3:1"] {
        client.look(address, "/healthz").await.unwrap();
    }
    *lock(&nodes.latency) = 2 * TICK;
    let began = Instant::now();
    let (sent, ()) = tokio::join!(client.transaction().put("k", "v").commit(), async {
        sleep(TICK).await;
        nodes.network.state().hung.extend(nodes.asked("/v1/txn"));
    });
    assert!(matches!(&sent, Err(Error::Indeterminate { last, .. }) if last.contains("silent")), "{sent:?}");
    assert!(began.elapsed() < DELAY_MAX);
    assert_eq!(nodes.asked("/v1/txn").len(), 1);
}

/// A subscription stays at a quiet node, leaves a frozen one in time, and does not wait for one when it begins.
#[tokio::test(start_paused = true)]
async fn a_subscription_leaves_a_frozen_node() {
    let (client, nodes) = Nodes::connect(true, 1).await;
    let mut subscription = client.subscribe("a");
    assert!(timeout(30 * SECOND, subscription.next()).await.is_err());
    assert_eq!(nodes.asked("/v1/pubsub"), [1]);
    nodes.network.state().hung.insert(1);
    nodes.has_news.store(true, Ordering::Relaxed);
    timeout(DELAY_MAX, subscription.next()).await.expect("another node serves it").unwrap();
    assert_eq!(nodes.asked("/v1/pubsub/events?topic=a&from=8").len(), 1, "it resumes where it began");
    let (client, nodes) = Nodes::connect(true, 1).await;
    nodes.network.state().hung.insert(1);
    timeout(DELAY_MAX, client.subscribe("a").begin()).await.expect("another node serves it").unwrap();
}
