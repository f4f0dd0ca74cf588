//! Every kind of write takes effect once and gets its first reply: by its idempotency key, or by the Rust client's stamp.

use super::cluster::{Cluster, ClusterShape};
use bytes::Bytes;
use client::{
    Client, Draft, Operation, Range, Request, Response, Transport, TransportError, WritePrecondition,
};
use futures_util::future::{BoxFuture, join_all};
use hyper::{HeaderMap, Method};
use proto::RequestStamp;
use serde_json::{Value, json};
use simulated_cluster::http_address;
use simulated_http::{Http, Message};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use test_support::eventually;
use tokio::time::{Instant, sleep};

/// Shards 0 and 1 are in the first group, 2 and 3 in the second.
async fn start(sync_delay: Duration) -> Cluster {
    let cluster =
        Cluster::start(ClusterShape { groups: 2, shards: 4, sync_delay, ..ClusterShape::default() }).await;
    sleep(Duration::from_secs(8)).await;
    cluster
}

/// A request with an idempotency key. Its request id is fixed, so that equal replies are equal in every byte.
fn keyed(key: &str, line: &str, body: &str) -> Message {
    let (method, path) = line.split_once(' ').unwrap();
    let headers = vec![
        ("content-type", "application/json".to_owned()),
        ("idempotency-key", key.to_owned()),
        ("flotilla-request-id", "7".repeat(32)),
    ];
    let (method, body): (Method, Bytes) = (method.parse().unwrap(), body.to_owned().into());
    Message { address: String::new(), method, path: path.to_owned(), headers, body }
}

async fn send(cluster: &Cluster, node: u64, message: &Message) -> (u16, HeaderMap, Bytes) {
    let message = Message { address: http_address(node), ..message.clone() };
    let mut reply = cluster.http(9).exchange(&message).await.unwrap();
    reply.headers.remove("date");
    (reply.status.as_u16(), reply.headers, reply.body)
}

async fn are_written_once(client: &Client, prefix: &str) -> Vec<bool> {
    let records = client.scan(Range::prefix(prefix)).collect(10_000).await.unwrap();
    records.iter().map(|record| record.version.is_first(record.revision)).collect()
}

/// One write of each kind, with its status.
async fn keyed_writes(cluster: &Cluster, client: &Client) -> Vec<(Message, u16)> {
    let [held, revoked] =
        [client.lease(Duration::from_secs(3_000)).await, client.lease(Duration::from_secs(3_000)).await]
            .map(|lease| lease.unwrap().id());
    let [first, last] = [false, true].map(|is_last| format!("once/{}", cluster.name_in(is_last)));
    let put = |key: &str| json!({"op": "put", "key": key, "value": "v"});
    let txn = |body: Value| keyed("a", "POST /v1/txn", &body.to_string());
    let with = |mut message: Message, name: &'static str, value: &str| {
        message.headers.push((name, value.to_owned()));
        message
    };
    let mut writes = vec![
        (keyed("a", "PUT /v1/kv/old/read?ttl=3000000", "before"), 201),
        (txn(json!({"if": [{"key": "once/a", "exists": false}], "then": [put("once/a")]})), 200),
        (txn(json!({"then": [{"op": "get", "key": "old/read"}, put(&first), put(&last)]})), 200),
        (txn(json!({"if": [{"key": "old/gate", "exists": true}], "then": [put("never")]})), 200),
        (with(keyed("a", "PUT /v1/kv/old/gate?ttl=3000000", "v"), "if-match", "*"), 412),
        (keyed("a", &format!("POST /v1/kv/once/b?lease={held}"), "v"), 201),
        (with(keyed("a", "POST /v1/kv/once/c", "v"), "if-match", r#""0", "7""#), 201),
        (with(keyed("b", "DELETE /v1/kv/old/read", ""), "if-lease", &held.to_string()), 204),
        (keyed("a", "POST /v1/counters/once/n?by=5", ""), 201),
        (keyed("a", "POST /v1/leases?ttl=3000000", ""), 200),
        (keyed("a", &format!("DELETE /v1/leases/{revoked}"), ""), 200),
        (keyed("a", "DELETE /v1/sequences/jobs/", ""), 204),
        (keyed("b", "POST /v1/sequences", r#"{"prefix":"jobs/","last":10}"#), 200),
        (keyed("a", "DELETE /v1/kv?prefix=old/", ""), 200),
        (keyed("a", "POST /v1/spaces", r#"{"name":"billing"}"#), 200),
    ];
    // Their keys are in the sequence's shard, in its group, and in the other group.
    writes.extend((0..9).map(|key| (keyed(&key.to_string(), "POST /v1/sequences/jobs/", "v"), 200)));
    writes
}

/// Attempts that race at three nodes get one reply. So does one after the data has changed, every shard has moved, and the
/// leader has restarted.
#[tokio::test(start_paused = true)]
async fn keyed_writes_take_effect_once() {
    let cluster = start(Duration::ZERO).await;
    let (client, mut answered) = (cluster.connect(1).await, Vec::new());
    for (message, status) in keyed_writes(&cluster, &client).await {
        let mut replies = join_all((1..=3).map(|node| send(&cluster, node, &message))).await;
        replies.dedup();
        assert!(replies.len() == 1 && replies[0].0 == status, "{message:?}: {replies:?}");
        answered.push((message, replies.remove(0)));
    }
    assert_eq!(are_written_once(&client, "once/").await, [true; 6]);
    assert_eq!(client.delete_prefix("jobs/").await, Ok(9));
    for key in ["old/read", "old/gate"] {
        client.put(key, "after").await.unwrap();
    }
    for (shard, to) in [(0_usize, 2_u64), (2, 1), (1, 2), (3, 1)] {
        let (path, body) = (format!("/v1/cluster/shards/{shard}/move"), json!({"to": to}).to_string());
        assert_eq!(cluster.ask(Method::POST, &path, &body).await.0, 200);
        let has_moved = async || {
            let (_, map) = cluster.ask(Method::GET, "/v1/cluster/shards", "").await;
            (map["shards"][shard]["group"] == to).then_some(())
        };
        eventually("the shard has moved", has_moved).await;
    }
    let leader = cluster.leader(1).await.0.unwrap();
    cluster.restart_node(leader).await;
    for (message, reply) in &answered {
        assert_eq!(&send(&cluster, leader, message).await, reply, "{message:?}");
    }
    for other in [
        keyed("a", "PUT /v1/kv/old/read?ttl=5", "before"),
        keyed("a", "PUT /v1/kv/old/read", "before"),
        keyed("0", "POST /v1/sequences/jobs/", "other"),
        keyed("a", "POST /v1/counters/once/n?by=6", ""),
        keyed("a", "POST /v1/leases?ttl=5", ""),
        keyed("a", "DELETE /v1/kv?prefix=once/", ""),
        keyed("a", "POST /v1/spaces", r#"{"name":"other"}"#),
    ] {
        assert_eq!(send(&cluster, 1, &other).await.0, 422, "{other:?}");
    }
    assert_eq!(are_written_once(&client, "").await, [true; 8]);
    assert_eq!(client.put_next("jobs/", "v").await.unwrap().number, 20);
}

/// A refusal leaves the idempotency key free. A request that has ended halfway is not executed again.
#[tokio::test(start_paused = true)]
async fn an_interrupted_request_is_not_repeated() {
    let cluster = start(Duration::from_millis(20)).await;
    let client = cluster.connect(1).await;
    let puts = (0..1_500).map(|number| Operation::put(format!("a/{number}"), "v", WritePrecondition::Any));
    assert!(client.batch(puts).await.iter().all(Result::is_ok));
    for (query, status) in [("all=false", 400), ("prefix=a/&timeout=200", 504), ("prefix=a/", 409)] {
        let reply = send(&cluster, 1, &keyed("a", &format!("DELETE /v1/kv?{query}"), "")).await;
        assert_eq!(reply.0, status, "{reply:?}");
    }
    assert!(!are_written_once(&client, "a/").await.is_empty());
}

/// An outage of the receipt's group begins at each step of a request in turn, and outlasts the claim. If the node knew the first
/// attempt's result, the retry afterwards succeeds.
#[tokio::test(start_paused = true)]
async fn a_known_result_outlasts_an_outage_of_its_receipt() {
    let cluster = start(Duration::from_millis(20)).await;
    let mut unstored = 0;
    for step in 0..6 {
        let name = format!("s{step}");
        let request = keyed(&name, "POST /v1/spaces", &json!({"name": name}).to_string());
        let outage = async {
            sleep(Duration::from_millis(10 + 15 * step)).await;
            cluster.freeze(2);
            cluster.freeze(3);
        };
        let began = Instant::now();
        let ((status, _, body), ()) = tokio::join!(send(&cluster, 1, &request), outage);
        let is_known = status == 200 || serde_json::from_slice::<Value>(&body).unwrap()["outcome"] == "none";
        unstored += usize::from(is_known && began.elapsed() >= Duration::from_secs(10));
        sleep(Duration::from_secs(125)).await;
        cluster.heal();
        let answered = async || Some(send(&cluster, 2, &request).await).filter(|reply| reply.0 < 500);
        let retried = eventually("the cluster answers", answered).await;
        assert!(retried.0 == 200 || !is_known, "step {step}: after {status}, {retried:?}");
        sleep(Duration::from_secs(20)).await;
    }
    assert!(unstored > 0, "no outage has begun between a claim and its result");
}

/// Breaks the connection of each stamped request's first attempt.
#[derive(Debug)]
struct FirstAttemptBreaker {
    http: Http,
    /// Whether the node executes the attempt first.
    delivers: bool,
    attempts: Mutex<Vec<Message>>,
}

impl Transport for FirstAttemptBreaker {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        let in_body = RequestStamp::split_message(request.body.as_deref().unwrap_or_default()).map(|it| it.0);
        let stamp = in_body.or(RequestStamp::split_target(request.path).map(|it| it.0));
        if stamp.is_none_or(|stamp| stamp.is_retry) {
            return self.http.send(request);
        }
        self.attempts.lock().unwrap().push(Message::of(&request));
        Box::pin(async move {
            if self.delivers {
                self.http.send(request).await?;
            }
            Err(TransportError::NoAnswer("the connection broke".into()))
        })
    }
}

/// The client gets the true reply whether its first attempt was executed or is still on its way. If that attempt arrives later, when
/// its conditions hold, it has no effect.
#[tokio::test(start_paused = true)]
async fn the_client_retries_whole_requests() {
    for delivers in [true, false] {
        let cluster = start(Duration::ZERO).await;
        let breaker =
            Arc::new(FirstAttemptBreaker { http: cluster.http(1), delivers, attempts: Mutex::default() });
        let client = cluster.connect_through(1, breaker.clone()).await;
        let (first, last) = (cluster.name_in(false), cluster.name_in(true));
        let across = client.transaction().when(&first, WritePrecondition::Absent).get(&last).put(&first, "v");
        let result = across.put_for(&last, "v", Duration::from_secs(3_000)).commit().await.unwrap();
        assert_eq!((result.held, result.results), (true, vec![None; 3]));
        let append = |draft: Draft| async move {
            let before = draft.get("log").await?.unwrap_or_default();
            draft.put("log", [&before[..], b"x"].concat());
            Ok(())
        };
        client.transact(append).await.unwrap();
        for number in 1..=9 {
            let written = client.put_next("jobs/", "v").await.unwrap();
            let stored = client.get(&written.key).await.unwrap().unwrap();
            assert_eq!((written.number, written.revision), (number, stored.revision));
        }
        assert_eq!(client.delete_prefix("jobs/").await, Ok(9));
        let gated = client.transaction().when("jobs/gate", WritePrecondition::Present).put("never", "v");
        assert!(!gated.commit().await.unwrap().held);
        client.put("jobs/gate", "v").await.unwrap();
        let attempts = breaker.attempts.lock().unwrap().clone();
        assert_eq!(attempts.len(), 13);
        for attempt in &attempts {
            breaker.http.exchange(attempt).await.unwrap();
        }
        assert_eq!(are_written_once(&client, "").await, [true; 4]);
        cluster.tear_down().await;
    }
}

/// However its attempts arrive, a grant makes one lease: in a new session, and in one that a transaction has advanced.
#[tokio::test(start_paused = true)]
async fn a_retried_grant_leaves_no_unused_lease() {
    let (cluster, ttl) = (start(Duration::ZERO).await, Duration::from_secs(3_000));
    let grant = async |client: &Client| client.lease_near("k", ttl).await.unwrap().id().0;
    let direct = cluster.connect(1).await;
    let mut ids = vec![grant(&direct).await, grant(&direct).await];
    for (host, delivers, has_written) in [(2, true, false), (3, true, true), (4, false, true)] {
        let breaker =
            Arc::new(FirstAttemptBreaker { http: cluster.http(host), delivers, attempts: Mutex::default() });
        let client = cluster.connect_through(host, breaker.clone()).await;
        if has_written {
            client.transaction().put("k", "v").commit().await.unwrap();
        }
        ids.push(grant(&client).await);
        let late = breaker.attempts.lock().unwrap().pop().unwrap();
        assert!(late.path.starts_with("/v1/leases"));
        breaker.http.exchange(&late).await.unwrap();
    }
    ids.push(grant(&direct).await);
    assert!(ids[0] < ids[1] && ids.windows(2).all(|pair| pair[1] - pair[0] == ids[1] - ids[0]), "{ids:?}");
}
