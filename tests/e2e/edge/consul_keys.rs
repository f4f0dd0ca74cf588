//! Consul's sessions, locks, transactions and common parameters on a real node.

use crate::edge::consul_client::ConsulClient;
use crate::support::{ClusterExt, until};
use client::LeaseId;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

impl ConsulClient {
    async fn acquire(&self, key: &str, session: &str) -> bool {
        self.put(&format!("kv/{key}?acquire={session}"), json!(1)).await == true
    }

    async fn txn(&self, operations: Value) -> Value {
        let operations = operations.as_array().expect("a list").iter().map(|kv| json!({"KV": kv}));
        let reply = self.try_put("txn", operations.collect()).await;
        assert!(matches!(reply.status, 200 | 409), "{reply:?}");
        reply.json()
    }
}

/// A session's lease lasts two TTLs; a lock delay below a second neither ends early nor lasts until a key expires; and a session
/// ends with a service check or with its node.
#[tokio::test(flavor = "multi_thread")]
async fn sessions_follow_consul() {
    let (cluster, consul) = ConsulClient::start().await;
    let waiter = consul.session(json!({"TTL": "1h"})).await;
    let keys = cluster.client().await.space("consul");
    let stored = keys.get(format!("{{consul}}/sessions/{waiter}")).await.expect("read").expect("stored");
    let lease =
        serde_json::from_slice::<Value>(&stored.bytes).expect("JSON")["lease"].as_u64().expect("a lease");
    assert_eq!(keys.resume_lease(LeaseId(lease)).await.expect("alive").ttl(), Duration::from_secs(7_200));

    for (key, delay_ms) in [("patroni", 1), ("short", 100), ("polled", 300)] {
        let holder = consul.session(json!({"LockDelay": format!("{delay_ms}ms")})).await;
        assert!(consul.acquire(key, &holder).await && !consul.acquire(key, &waiter).await);
        let (delay, started) = (Duration::from_millis(delay_ms), Instant::now());
        consul.put(&format!("session/destroy/{holder}"), Value::Null).await;
        if key == "polled" {
            until("the delay ends", async || consul.acquire(key, &waiter).await).await;
            assert!(started.elapsed() >= delay);
        } else {
            // The node read its clock during the request, so the reading is off by no more than the request took.
            sleep(delay + started.elapsed()).await;
            assert!(consul.acquire(key, &waiter).await, "{key}");
        }
    }

    let service = json!({"Name": "db", "Check": {"TTL": "1h", "Status": "passing"}});
    consul.put("agent/service/register", service).await;
    let body = json!({"ServiceChecks": [{"ID": "service:db"}], "Behavior": "delete", "LockDelay": 60});
    let holder = consul.session(body.clone()).await;
    assert_eq!(
        consul.get(&format!("session/info/{holder}")).await[0]["ServiceChecks"][0]["ID"],
        "service:db"
    );
    assert!(consul.acquire("leader", &holder).await);
    consul.put("agent/check/fail/service:db", Value::Null).await;
    until("the key is deleted", async || consul.0.get("kv/leader").await.status == 404).await;
    assert!(!consul.acquire("leader", &waiter).await, "the lock delay applies to a deleted key");
    let refused = consul.try_put("session/create", body).await.status_and_text();
    assert_eq!(refused, (500, "Check 'service:db' is in critical state".to_owned()));

    consul.put("catalog/register", json!({"Node": "ext", "Address": "10.0.0.1"})).await;
    let external = consul.session(json!({"Node": "ext", "Checks": []})).await;
    consul.put("catalog/deregister", json!({"Node": "ext"})).await;
    assert_eq!(consul.get(&format!("session/info/{external}")).await, json!([]));
}

/// A transaction applies all of its operations or none, beside other transactions too; and a parameter that cannot be honoured is
/// refused by name.
#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_atomic_and_no_parameter_is_dropped() {
    let (_cluster, consul) = ConsulClient::start().await;
    assert_eq!(consul.get("kv/?keys").await, json!([]));
    let session = consul.session(json!({})).await;
    let set = |key: &str| json!({"Verb": "set", "Key": key, "Value": "eA=="});
    let lock = json!({"Verb": "lock", "Key": "lock", "Session": session});
    let reply = consul.txn(json!([lock, set("a"), {"Verb": "get", "Key": "a"}])).await;
    assert_eq!(reply["Results"][2]["KV"], consul.get("kv/a").await[0]);
    let fence = json!({"Verb": "check-session", "Key": "lock", "Session": session});
    assert!(consul.txn(json!([fence, set("b")])).await["Errors"].is_null());
    consul.put(&format!("session/destroy/{session}"), Value::Null).await;
    assert_eq!(consul.txn(json!([set("c"), fence])).await["Errors"][0]["OpIndex"], 1);
    assert_eq!(consul.get("kv/?keys").await, json!(["a", "b", "lock"]));

    let replace =
        |n: usize| consul.txn(json!([{"Verb": "delete-tree", "Key": "tree/"}, set(&format!("tree/{n}"))]));
    assert!(join_all((0..8).map(replace)).await.iter().all(|reply| reply["Errors"].is_null()));
    assert_eq!(consul.get("kv/tree/?keys").await.as_array().map(Vec::len), Some(1));

    let writes = (0..32).map(|n| consul.put("kv/busy", json!(n)));
    assert!(join_all(writes).await.iter().all(|reply| *reply == true));

    for (line, name) in [
        ("GET kv/a?ns=team", "ns"),
        ("GET status/leader?partition=p", "partition"),
        ("GET status/peers?dc=dc2", "datacenter"),
        ("GET kv/a?stale&consistent", "stale"),
        ("GET kv/a?max_stale=x", "max_stale"),
        ("GET session/list?filter=Name==a", "filter"),
        ("GET event/list", "/v1/event/list"),
        ("PUT kv/a?cas=0&acquire=s", "acquire"),
        ("DELETE kv/a?cas=1&recurse", "recurse"),
    ] {
        let (status, text) = consul.0.send(line, "null").await.status_and_text();
        assert!(status >= 400 && text.contains(name), "{line}: {status} {text}");
    }
    let defaults = "kv/a?dc=dc1&ns=default&partition=&filter=&index=&wait=0&stale&cached&pretty";
    assert_eq!(consul.get(defaults).await, consul.get("kv/a").await);
}
