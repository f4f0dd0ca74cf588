//! The index of consumer groups: what it reads, what expires, and what goes with a topic.

use super::nodes::LogNodes;
use crate::{Victims, run, wait};
use client::log::{CommittedOffset, SPACE as OFFSETS_SPACE, offset_key};
use service_host::Caller;
use service_partitions::{SPACE, TOPIC_KEY_PREFIX, Topic, encode_expiring_offset};

/// Commits as the HTTP route does, or else as a program or an earlier release does.
async fn commit(nodes: &LogNodes, topic: &Topic, group: &str, is_http: bool) {
    let client = nodes.cluster.client(1).space(OFFSETS_SPACE);
    let offset = CommittedOffset::new(topic.id, 0, client.time().await.unwrap().agreed_unix_ms());
    let value = if is_http { encode_expiring_offset(&offset) } else { offset.encode() };
    let mut transaction = client.transaction().put(offset_key(group, &topic.name, 0), value);
    if is_http {
        transaction =
            nodes.log(1).groups().admit(&Caller::Anybody, topic, group, 0).await.unwrap().guard(transaction);
    }
    assert!(transaction.commit().await.unwrap().held);
}

async fn list(nodes: &LogNodes, name: &str) -> Vec<String> {
    let log = nodes.log(2);
    Vec::from_iter(log.groups().list(&log.fresh_topic(name).await.unwrap(), 100).await.unwrap())
}

/// Offsets of level 3 show before and after they are indexed, and then a listing reads no offsets. Those of deleted topics go.
#[test]
fn offsets_of_earlier_releases_are_indexed() {
    run(async {
        let nodes = LogNodes::new(1);
        let (old, deleted) = (nodes.create("old", &[]).await.topic, nodes.create("deleted", &[]).await.topic);
        let record = format!(r#"{{"id":{},"partitions":1,"config":{{}}}}"#, old.id);
        let transaction = nodes.cluster.client(1).space(SPACE).transaction();
        transaction.put(format!("{TOPIC_KEY_PREFIX}old"), record).commit().await.unwrap();
        commit(&nodes, &old, "billing", false).await;
        commit(&nodes, &deleted, "audit", false).await;
        nodes.log(1).delete_topic("deleted").await.unwrap();
        assert_eq!(list(&nodes, "old").await, ["billing"]);

        nodes.log(1).groups().index_all_offsets().await.unwrap();
        assert_eq!(nodes.cluster.keys(OFFSETS_SPACE).len(), 1);
        commit(&nodes, &old, "not indexed yet", false).await;
        assert_eq!(list(&nodes, "old").await, ["billing"]);
        nodes.log(1).groups().index_all_offsets().await.unwrap();
        nodes.check_nothing_remains().await;
        assert_eq!(nodes.cluster.keys(OFFSETS_SPACE), []);
    });
}

/// Only a group whose last commit came over HTTP, long enough ago, expires. A commit that was admitted before then fails.
#[test]
fn unused_groups_expire() {
    run(async {
        let nodes = LogNodes::new(2);
        let (log, topic) = (nodes.log(1), nodes.create("orders", &[]).await.topic);
        for group in ["active", "program", "unused"] {
            commit(&nodes, &topic, group, true).await;
        }
        commit(&nodes, &topic, "program", false).await;
        wait(61).await;
        commit(&nodes, &topic, "active", true).await;
        let late = log.groups().admit(&Caller::Anybody, &topic, "unused", 0).await.unwrap();
        log.groups().expire(async { Ok(60_000) }).await.unwrap();
        assert_eq!(list(&nodes, "orders").await, ["active", "program"]);
        let transaction = nodes.cluster.client(1).space(OFFSETS_SPACE).transaction().put("late", "");
        assert!(!late.guard(transaction).commit().await.unwrap().held);
        assert_eq!(nodes.cluster.keys(OFFSETS_SPACE).len(), 2);
        nodes.check_nothing_remains().await;
    });
}

/// Wherever nodes die during the purge, a deleted topic's offsets and charges go, and those of its successor stay.
#[test]
fn offsets_go_with_their_topic() {
    for steps in 0..12 {
        run(async {
            let nodes = LogNodes::new(steps);
            let first = nodes.create("orders", &[]).await.topic;
            commit(&nodes, &first, "gone", true).await;
            commit(&nodes, &first, "kept", true).await;
            nodes.log(1).delete_topic("orders").await.unwrap();
            let second = nodes.create("orders", &[]).await.topic;
            commit(&nodes, &second, "kept", true).await;
            nodes.start_maintenance(1);
            wait(4).await;
            nodes.cluster.kill_after_steps(steps, Victims::All);
            wait(3).await;
            nodes.cluster.cancel_kill();
            nodes.restart_killed();
            nodes.start_maintenance(2);
            let is_purged =
                async || nodes.cluster.keys(SPACE).iter().all(|(key, _)| !key.starts_with("purge/"));
            nodes.cluster.wait_until("the topic is purged", is_purged).await;
            let keys = Vec::from_iter(nodes.cluster.keys(OFFSETS_SPACE).into_iter().map(|(key, _)| key));
            assert_eq!(keys, [offset_key("kept", "orders", 0)]);
            nodes.check_nothing_remains().await;
        });
    }
}

/// A group that is in use stays, however old its offsets look by the time of day, as they do after downtime.
#[test]
fn renewed_groups_do_not_expire() {
    run(async {
        let nodes = LogNodes::new(3);
        let (log, topic) = (nodes.log(1), nodes.create("orders", &[]).await.topic);
        for group in ["renewed", "unused"] {
            commit(&nodes, &topic, group, true).await;
        }
        let admitted_ms = log.groups().renewed_ms("orders", "renewed").await.unwrap();
        wait(605).await;
        for group in ["renewed", "absent"] {
            log.groups().renew(&topic, group).await;
        }
        assert!(log.groups().renewed_ms("orders", "renewed").await.unwrap() > admitted_ms);
        log.groups().expire(async { Ok(60_000) }).await.unwrap();
        assert_eq!(list(&nodes, "orders").await, ["renewed"]);
        nodes.check_nothing_remains().await;
    });
}
