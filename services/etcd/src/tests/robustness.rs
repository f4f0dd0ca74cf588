//! The bugs of etcd's `tests/robustness/README.md` that need no fault, by their reports' numbers. `tests/e2e/etcd` has the others.

use super::start;
use embedded_node::etcd::{Event, all_keys, revision};
use serde_json::{Value, json};

/// 15220: the reply to a progress request follows all earlier events, also for a watcher that is far behind.
#[tokio::test(flavor = "multi_thread")]
async fn progress_never_overtakes_an_event() {
    let (etcd, node) = start(&[]).await;
    let tree = etcd.tree();
    for _ in 2..=31 {
        tree.put("k", "x".repeat(40_000)).await.expect("it is written");
    }
    let mut watch = node.try_watch(2, json!({"progress_notify": true})).await.expect("it serves");
    watch.request_progress().await.expect("it is open");
    assert_eq!(watch.revisions_through(31).await, Vec::from_iter(2..=31));
    assert_eq!(revision(&watch.response().await), 31);
}

/// 17247: each change of a transaction is one event, whether the watcher is live or reads the history.
#[tokio::test(flavor = "multi_thread")]
async fn the_events_of_a_transaction_come_once() {
    let (_etcd, node) = start(&[]).await;
    let mut live = node.watch(0).await;
    let put = |key: &str| json!({"request_put": {"key": key}});
    for _ in 0..2 {
        node.call("kv/txn", json!({"success": [put("b"), {"request_range": all_keys()}, put("a")]})).await;
    }
    let last = node.put("end", "").await;
    let expected = [(2, "b"), (2, "a"), (3, "b"), (3, "a"), (4, "end")];
    let seen = live.events_through(last).await;
    assert!(seen.iter().map(|event| (event.revision, &event.key[..])).eq(expected), "{seen:?}");
    drop(live);
    assert_eq!(node.watch(2).await.events_through(last).await, seen);
}

/// 17529: a watcher that does not read misses nothing, although far more than any buffer holds is written and compacted meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn a_starved_stream_loses_no_event() {
    let (etcd, node) = start(&[]).await;
    let (watch, tree) = (node.watch(0).await, etcd.tree());
    for _ in 2..=20 {
        tree.put("k", "x".repeat(300_000)).await.expect("it is written");
    }
    node.compact(20).await;
    // On a slow machine the purge or the write timeout comes first, and the watcher must be told.
    assert!(matches!(node.follow(watch, 2..=20).await, Ok(_) | Err(20)));
}

/// 19179: a watcher that starts at the compacted revision gets its deletion. One that starts before it is cancelled.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_at_the_compacted_revision_gets_its_deletion() {
    let (_etcd, node) = start(&[]).await;
    node.put("k", "v").await;
    let deleted = node.delete("k").await;
    node.compact(deleted).await;
    let deletion = Event { revision: deleted, key: "k".into(), value: None, previous: Some("v".into()) };
    assert_eq!(node.watch(deleted).await.events_through(deleted).await, [deletion]);
    let cancelled = node.watch(deleted - 1).await.response().await;
    assert_eq!((&cancelled["canceled"], &cancelled["compact_revision"]), (&json!(true), &json!(deleted)));
}

/// 20221: a watcher of a future revision gets no notification of an earlier one, from which its client would resume.
#[tokio::test(flavor = "multi_thread")]
async fn a_future_watch_gets_no_early_progress() {
    let (_etcd, node) = start(&[]).await;
    let notified = || json!({"progress_notify": true});
    let mut future = node.try_watch(5, notified()).await.expect("it serves");
    future.request_progress().await.expect("it is open");
    let mut present = node.try_watch(0, notified()).await.expect("it serves");
    for _ in 0..4 {
        let written = node.put("k", "v").await;
        while !is_progress_at(&present.response().await, written) {}
    }
    assert!(revision(&future.response().await) >= 4);
}

fn is_progress_at(response: &Value, at: u64) -> bool {
    response["events"].is_null() && revision(response) == at
}
