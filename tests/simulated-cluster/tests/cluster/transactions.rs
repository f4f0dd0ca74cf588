//! Transactions through any node: over one shard and several, with conditions and without, beside each other and beside
//! coordinators that die.

use crate::fleet::{Fleet, eventually};
use crate::hooks::set_own_hook;
use crate::http_client::NodeHttpClient;
use crate::settings::{NODES, Settings, keys_of_groups};
use kvserver::moves::failpoint::Failpoint;
use raftstore::{SystemClock, WallClockSource};
use reqwest::Method;
use serde_json::{Value, json};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const JSON: (&str, &str) = ("content-type", "application/json");

async fn transact(http_client: &NodeHttpClient, body: &Value) -> Value {
    let answer = http_client.ask(Method::POST, "/v1/txn", &[JSON], body.to_string()).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

/// `then` runs if all conditions hold and `else` otherwise, across shards of two groups; reads see the state before the
/// transaction.
#[tokio::test(flavor = "multi_thread")]
async fn conditions_choose_a_branch() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let keys: Vec<String> = keys_of_groups("k", 2, 2).into_values().flatten().collect();
    let [a, b, c, d] = &keys[..] else { unreachable!("two keys of two groups") };
    for (round, node) in NODES.into_iter().enumerate() {
        let http_client = fleet.http_client(node);
        let begun = json!({"then": [
            {"op": "put", "key": a, "value": "1"},
            {"op": "put", "key": c, "value": "2"},
            {"op": "delete", "key": b},
        ]});
        assert_eq!(
            transact(&http_client, &begun).await,
            json!({"held": true, "results": [null, null, null]})
        );
        let moved = json!({
            "if": [{"key": a, "value": "1"}, {"key": c, "exists": true}, {"key": b, "version": 0}],
            "then": [{"op": "get", "key": c}, {"op": "put", "key": c, "value": "3"}, {"op": "put", "key": d, "value": "4"}],
            "else": [{"op": "get", "key": a}],
        });
        let response = transact(&http_client, &moved).await;
        assert_eq!((&response["held"], &response["results"][0]["value"]), (&json!(true), &json!("2")));
        assert_eq!(
            (http_client.value(c).await, http_client.value(d).await),
            (Some("3".into()), Some("4".into()))
        );
        let changed = json!({"if": [{"key": a, "value": "9"}], "then": moved["then"], "else": moved["else"]});
        let response = transact(&http_client, &changed).await;
        assert_eq!((&response["held"], &response["results"][0]["value"]), (&json!(false), &json!("1")));
        let nothing = json!({"if": [{"key": d, "version": 0}], "then": [{"op": "delete", "key": d}]});
        assert_eq!(transact(&http_client, &nothing).await, json!({"held": false, "results": []}));
        let absent = json!({"if": [{"key": "none", "version": 0.0, "revision": 0}], "then": [{"op": "get", "key": "none"}]});
        assert_eq!(transact(&http_client, &absent).await, json!({"held": true, "results": [null]}));
        assert_eq!(http_client.value(d).await, Some("4".into()), "{round}");
    }
}

/// An invalid transaction is rejected before any effect, with the position of the error.
#[tokio::test(flavor = "multi_thread")]
async fn senseless_transactions_are_refused() {
    let fleet = Fleet::start(Settings::default()).await;
    let put = json!({"op": "put", "key": "k", "value": "v"});
    let cases = [
        (json!({"then": [put, put]}), 400, "key is changed twice: k"),
        (json!({"then": [{"op": "put", "key": "k"}]}), 400, "then 0: value is missing"),
        (json!({"if": [{"key": "k"}]}), 400, "if 0: a condition has one of"),
        (json!({"else": [{"op": "get", "key": ""}]}), 400, "else 0: key is empty"),
        (json!({"then": [{"op": "get", "key": "k", "space": "none"}]}), 404, "there is no space none"),
        (json!({"then": vec![json!({"op": "get", "key": "k"}); 1_025]}), 413, "limit is 1024"),
    ];
    for (body, status, detail) in cases {
        let answer = fleet.http_client(1).ask(Method::POST, "/v1/txn", &[JSON], body.to_string()).await;
        assert_eq!(answer.status, status, "{answer:?}");
        assert!(answer.json()["detail"].as_str().unwrap().contains(detail), "{answer:?}");
    }
    assert_eq!(fleet.http_client(1).value("k").await, None);
}

/// Keys locked by a coordinator whose node stopped are released soon, and none of its transactions is partly applied.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_coordinator_leaves_nothing_held() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let keys: Vec<String> = keys_of_groups("k", 2, 1).into_values().flatten().collect();
    let http_client = fleet.http_client(3);
    let writers: Vec<_> = (0..8)
        .map(|writer| {
            let (http_client, keys) = (http_client.clone(), keys.clone());
            common::task::spawn(async move {
                for round in 0.. {
                    let put = |key| json!({"op": "put", "key": key, "value": format!("{writer} {round}")});
                    let body = json!({"then": [put(&keys[0]), put(&keys[1])]}).to_string();
                    if http_client.ask(Method::POST, "/v1/txn?timeout=1000", &[JSON], body).await.status
                        != 200
                    {
                        break;
                    }
                }
            })
        })
        .collect();
    eventually("both are written", async || fleet.http_client(1).value(&keys[1]).await).await;
    fleet.partition(&[3]);
    for writer in writers {
        writer.await.unwrap();
    }
    fleet.stop_node(3).await;
    let both = json!({"then": [{"op": "get", "key": keys[0]}, {"op": "get", "key": keys[1]}]});
    let response =
        tokio::time::timeout(Duration::from_secs(20), transact(&fleet.http_client(1), &both)).await.unwrap();
    assert_eq!(response["results"][0]["value"], response["results"][1]["value"], "{response}");
    for key in &keys {
        assert!(fleet.http_client(2).put(key, "free").await.is_done());
    }
}

/// A wall clock that goes ten minutes ahead each time that a transaction has prepared, up to `jumps` times.
#[derive(Debug)]
struct JumpingClock {
    prepared: AtomicU64,
    jumps: u64,
}

impl WallClockSource for JumpingClock {
    fn now_ms(&self) -> u64 {
        SystemClock.now_ms() + self.prepared.load(Ordering::Relaxed).min(self.jumps) * 600_000
    }
}

/// A transaction whose coordinator's machine was suspended before the last shard was contacted is aborted and retried: that
/// shard may have forgotten its outcome.
#[tokio::test(flavor = "multi_thread")]
async fn no_transaction_outlasts_a_sleep() {
    let clock = Arc::new(JumpingClock { prepared: AtomicU64::new(0), jumps: 1 });
    let mut fleet = Fleet::prepare(Settings::groups(2));
    fleet.reconfigure(Settings::groups(2), clock.clone());
    fleet.start_all().await;
    let noting = clock.clone();
    set_own_hook(Arc::new(move |_, _, at| {
        noting.prepared.fetch_add(u64::from(at == Failpoint::TransactionPrepared), Ordering::Relaxed);
        Box::pin(ready(()))
    }));
    let keys: Vec<String> = keys_of_groups("k", 2, 1).into_values().flatten().collect();
    let then: Vec<Value> = keys.iter().map(|key| json!({"op": "put", "key": key, "value": "v"})).collect();
    let body = json!({"then": then}).to_string();
    // The node's front end has closed the connection by the time that there is an answer.
    let result = fleet.http_client(1).try_ask(Method::POST, "/v1/txn", &[JSON], body).await;
    assert!(result.is_err(), "{result:?}");
    for key in &keys {
        eventually("both are written", async || {
            let read = fleet.http_client(2).try_ask(Method::GET, &format!("/v1/kv/{key}"), &[], "").await;
            read.ok().filter(|read| read.body == "v")
        })
        .await;
    }
    assert_eq!(clock.prepared.load(Ordering::Relaxed), 2, "it was prepared anew");
}
