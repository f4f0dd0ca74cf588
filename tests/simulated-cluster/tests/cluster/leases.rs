//! Leases through any node: attached keys in any shard expire with the lease, and no write that requires a lease succeeds
//! after it ends.

use crate::fleet::{Fleet, eventually};
use crate::http_client::NodeHttpClient;
use crate::settings::{Settings, keys_of_groups};
use proto::{
    BatchReply, BatchRequest, Code, Consistency, Item, LeaseCommand, LeaseId, Operation, OperationResult,
    Reply,
};
use reqwest::Method;
use serde_json::{Value, json};

async fn lease(http_client: &NodeHttpClient, method: Method, path: &str) -> Value {
    let answer = http_client.ask(method, path, &[], "").await;
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
    answer.json()
}

async fn put(
    http_client: &NodeHttpClient,
    key: &str,
    query: &str,
    headers: &[(&str, &str)],
) -> (u16, String) {
    let answer = http_client.ask(Method::PUT, &format!("/v1/kv/{key}{query}"), headers, "v").await;
    let code = if answer.is_done() { String::new() } else { answer.said().1 };
    (answer.status, code)
}

/// Keys in all groups are deleted when their lease is revoked or expires; keys rewritten since stay.
#[tokio::test(flavor = "multi_thread")]
async fn keys_go_with_their_lease() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let http_client = fleet.http_client(1);
    let keys: Vec<String> = keys_of_groups("k", 2, 2).into_values().flatten().collect();
    for ends_by_time in [false, true] {
        let ttl = if ends_by_time { 5_000 } else { 60_000 };
        let granted = lease(&http_client, Method::POST, &format!("/v1/leases?ttl={ttl}")).await;
        let number = granted["lease"].as_u64().unwrap();
        for key in &keys {
            assert_eq!(put(&http_client, key, &format!("?lease={number}"), &[]).await, (201, String::new()));
        }
        assert_eq!(put(&http_client, &keys[0], "", &[]).await.0, 200);
        if ends_by_time {
            // Another leader gives it no less time.
            let leader = fleet.leader(1).await;
            if leader != 1 {
                fleet.stop_node(leader).await;
                fleet.start_node(leader).await;
            }
        } else {
            lease(&fleet.http_client(2), Method::DELETE, &format!("/v1/leases/{number}")).await;
        }
        eventually("the keys are gone", async || {
            let mut left = Vec::new();
            for key in &keys {
                left.extend(http_client.value(key).await.map(|_| key.clone()));
            }
            (left == keys[..1]).then_some(())
        })
        .await;
        let gone = http_client.get(&format!("/v1/leases/{number}")).await;
        assert_eq!((gone.status, gone.said().1), (404, "not_found".into()));
        assert_eq!(
            http_client.ask(Method::DELETE, &format!("/v1/kv/{}", keys[0]), &[], "").await.status,
            204
        );
    }
}

/// A write that requires a lease takes effect only while the lease is alive, in any shard, and gets the usual reply.
#[tokio::test(flavor = "multi_thread")]
async fn writes_demand_leases() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let http_client = fleet.http_client(2);
    let near = lease(&http_client, Method::POST, "/v1/leases?ttl=60000&near=k").await["lease"].to_string();
    let elsewhere =
        lease(&http_client, Method::POST, "/v1/leases?ttl=60000&near=other").await["lease"].to_string();
    for (round, number) in [&near, &elsewhere].into_iter().enumerate() {
        let demands = [("if-lease", &**number)];
        let written = http_client.ask(Method::PUT, "/v1/kv/k", &demands, "a").await;
        let version = written.header("flotilla-version").unwrap().to_owned();
        assert_eq!(version, (2 * round + 1).to_string());
        let appended = http_client.ask(Method::POST, "/v1/kv/k", &demands, "b").await;
        assert_eq!(appended.header("flotilla-length"), Some("2"));
        let read = http_client.get("/v1/kv/k").await;
        assert_eq!((read.text(), read.header("etag")), ("ab", appended.header("etag")));
        for stale in ["\"9\"", "\"9\", \"8\""] {
            let stale = [("if-lease", &**number), ("if-match", stale)];
            assert_eq!(put(&http_client, "k", "", &stale).await, (412, "version_mismatch".into()));
        }
        lease(&http_client, Method::POST, &format!("/v1/leases/{number}/keepalive")).await;
        lease(&http_client, Method::POST, &format!("/v1/leases/{number}/revoke")).await;
        assert_eq!(put(&http_client, "k", "", &demands).await, (412, "lease_ended".into()));
        let body = json!({"leases": [number.parse::<u64>().unwrap()], "then": [{"op": "put", "key": "k", "value": "x"}]});
        let json = [("content-type", "application/json")];
        let refused = http_client.ask(Method::POST, "/v1/txn", &json, body.to_string()).await;
        assert_eq!(refused.said().1, "lease_ended");
        assert_eq!(http_client.get("/v1/kv/k").await.text(), "ab");
    }
    assert_eq!(
        put(&http_client, "k", "", &[("if-lease", "9000000000000000")]).await,
        (412, "lease_ended".into())
    );
    assert_eq!(put(&http_client, "k", "?lease=1&ttl=5", &[]).await, (400, "bad_request".into()));
    let named = [("if-lease", &*near), ("idempotency-key", "order-17")];
    assert_eq!(put(&http_client, "k", "", &named).await, (412, "lease_ended".into()));
}

/// A key with a time to live goes when that has passed since it was written last.
#[tokio::test(flavor = "multi_thread")]
async fn keys_have_a_time_to_live() {
    let fleet = Fleet::start(Settings::default()).await;
    let http_client = fleet.http_client(3);
    assert_eq!(put(&http_client, "kept", "?ttl=3000", &[]).await.0, 201);
    assert_eq!(put(&http_client, "kept", "?ttl=600000", &[]).await.0, 200);
    // Its time is over later than that of the first value.
    assert_eq!(put(&http_client, "short", "?ttl=3000", &[]).await.0, 201);
    eventually("the key is gone", async || http_client.value("short").await.is_none().then_some(())).await;
    assert!(http_client.value("kept").await.is_some());
}

/// Clients can renew leases in batches; all other lease operations on shards are reserved for nodes.
#[tokio::test(flavor = "multi_thread")]
async fn batches_keep_leases_alive() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let http_client = fleet.http_client(1);
    let grant = async |near| {
        let granted = lease(&http_client, Method::POST, &format!("/v1/leases?ttl=60000&near={near}")).await;
        LeaseId(granted["lease"].as_u64().unwrap())
    };
    let (kept, ended) = (grant("k").await, grant("k").await);
    lease(&http_client, Method::POST, &format!("/v1/leases/{ended}/revoke")).await;
    let say = async |words: &[LeaseCommand]| {
        let item = |word: &LeaseCommand| Item {
            stamp: None,
            operation: Operation::Lease { key: b"k", word: *word },
        };
        let batch = BatchRequest {
            deadline_ms: 10_000,
            consistency: Consistency::Linearizable,
            request_id: 1,
            items: words.iter().map(item).collect(),
        };
        let binary = [("content-type", "application/vnd.flotilla.batch")];
        http_client.ask(Method::POST, "/v1/batch", &binary, proto::encode(&batch)).await
    };
    let answered = say(&[LeaseCommand::KeepAlive(kept), LeaseCommand::KeepAlive(ended)]).await;
    let BatchReply { answers, .. } = proto::decode(&answered.body).unwrap();
    let [Ok(Reply::Lease { lease, ttl_ms: 60_000, left_ms: 60_000 }), Err(refused)]: &[OperationResult<
        '_,
    >] = &answers[..] else {
        panic!("{answers:?}");
    };
    assert_eq!((*lease, &refused.code), (kept, &Code::NotFound));
    for word in [LeaseCommand::Grant { ttl_ms: 1 }, LeaseCommand::End(kept), LeaseCommand::Forget(kept)] {
        let refused = say(&[LeaseCommand::KeepAlive(kept), word]).await;
        assert_eq!((refused.status, refused.said().1), (400, "bad_request".into()), "{word:?}");
    }
}
