//! Stopping a node while it serves, and starting a cluster again.

use crate::fleet::{Fleet, eventually};
use crate::settings::{NODES, Settings, others};
use raftstore::RaftConfig;
use reqwest::Method;
use std::time::Duration;
use tokio::time::Instant;

/// The metrics line that counts in-flight requests.
const IN_FLIGHT: &str = "flotilla_http_requests_in_flight ";

/// Makes elections so slow that each one shows as a gap in service.
fn slow_elections() -> Settings {
    let raft = RaftConfig {
        heartbeat_interval_ms: 200,
        election_timeout_ms_min: 4_000,
        election_timeout_ms_max: 6_000,
        ..RaftConfig::default()
    };
    Settings { raft, ..Settings::default() }
}

/// When the leader's node shuts down, a steady writer through another node sees no error and no pause as long as an
/// election; requests that the node has already received are answered.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_leaves_unnoticed() {
    let fleet = Fleet::start(slow_elections()).await;
    let leader = fleet.leader(1).await;
    let steady = fleet.http_client(others(&[leader])[0]);
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let writer = common::task::spawn(async move {
        let (mut longest, mut number) = (Duration::ZERO, 0_u64);
        // One write more once the leader is gone.
        loop {
            let last = *stopped.borrow();
            let began = Instant::now();
            let answer = steady.put(&format!("steady{number}"), "v").await;
            assert_eq!(answer.status, 201, "{}", answer.text());
            longest = longest.max(began.elapsed());
            number += 1;
            if last {
                return (longest, number);
            }
        }
    });
    // Clients query the leader's node throughout; it may close a connection between two requests, but never answer with
    // an error.
    let requests: Vec<_> = (0..4)
        .map(|number| {
            let client = fleet.http_client(leader);
            common::task::spawn(async move {
                let mut acknowledged = Vec::new();
                for round in 0.. {
                    let path = format!("asked{number}-{round}");
                    let requests = client.try_ask(Method::PUT, &format!("/v1/kv/{path}"), &[], "v").await;
                    let Ok(answer) = requests else { break };
                    assert_eq!(answer.status, 201, "{path}: {}", answer.text());
                    acknowledged.push(path);
                }
                acknowledged
            })
        })
        .collect();
    tokio::time::sleep(Duration::from_millis(100)).await;
    fleet.take(leader).shutdown(Duration::from_secs(10)).await.unwrap();
    stop.send_replace(true);
    let (longest, number) = writer.await.unwrap();
    println!("{number} writes, the longest took {longest:?}");
    assert!(longest < Duration::from_secs(2), "the longest write of {number} took {longest:?}");
    let client = fleet.http_client(others(&[leader])[1]);
    for of in requests {
        for key in of.await.unwrap() {
            assert!(client.value(&key).await.is_some(), "{key} was acknowledged and is lost");
        }
    }
}

/// Requests in flight on a node when it shuts down succeed.
#[tokio::test(flavor = "multi_thread")]
async fn requests_under_way_are_answered() {
    let fleet = Fleet::start(slow_elections()).await;
    let leader = fleet.leader(1).await;
    fleet.founders().for_each(|node| fleet.disk(node).set_sync_delay(Duration::from_millis(300)));
    let requests: Vec<_> = (0..8)
        .map(|number| {
            let client = fleet.http_client(leader);
            common::task::spawn(async move { client.put(&format!("k{number}"), "v").await })
        })
        .collect();
    eventually("all are under way", async || {
        let metrics = fleet.http_client(leader).get("/metrics").await;
        let in_flight = metrics.text().lines().find_map(|line| line.strip_prefix(IN_FLIGHT))?.to_owned();
        (in_flight.trim() == "8").then_some(())
    })
    .await;
    fleet.take(leader).shutdown(Duration::from_secs(20)).await.unwrap();
    for answer in requests {
        let answer = answer.await.unwrap();
        assert_eq!(answer.status, 201, "{}", answer.text());
    }
    for number in 0..8 {
        assert!(fleet.http_client(others(&[leader])[0]).value(&format!("k{number}")).await.is_some());
    }
}

/// A cluster that was stopped as a whole keeps everything, sessions included: an append with an idempotency key
/// that was done before is not done again.
#[tokio::test(flavor = "multi_thread")]
async fn a_restart_keeps_everything() {
    let fleet = Fleet::start(Settings::groups(3)).await;
    let keyed = [("idempotency-key", "order-1")];
    let post = Method::POST;
    let first = fleet.http_client(1).ask(post.clone(), "/v1/kv/log", &keyed, "once").await;
    for number in 0..60 {
        let key = format!("k{number}");
        assert_eq!(fleet.http_client(NODES[number % 3]).put(&key, key.clone()).await.status, 201);
    }
    fleet.stop_all().await;
    fleet.start_all().await;
    let again = fleet.http_client(2).ask(post, "/v1/kv/log", &keyed, "once").await;
    assert_eq!(again.essence(), first.essence());
    assert_eq!(fleet.http_client(3).value("log").await.unwrap(), "once");
    for number in 0..60 {
        let key = format!("k{number}");
        assert_eq!(fleet.http_client(NODES[(number + 1) % 3]).value(&key).await.unwrap(), key);
    }
}
