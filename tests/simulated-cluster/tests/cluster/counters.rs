//! Counters over HTTP.

use crate::fleet::Fleet;
use crate::settings::{NODES, Settings};
use futures_util::future::join_all;
use proto::FormatLevel;
use reqwest::Method;
use serde_json::{Value, json};

async fn start() -> Fleet {
    let fleet = Fleet::start(Settings::groups(2)).await;
    for node in NODES {
        fleet.node(node).reaches(FormatLevel::LATEST).await;
    }
    fleet
}

/// The status, and the sum or else the error's code.
async fn add(fleet: &Fleet, node: u64, path: &str, headers: &[(&str, &str)]) -> (u16, Value) {
    let answer = fleet.http_client(node).ask(Method::POST, path, headers, "").await;
    (answer.status, answer.json()[if answer.is_done() { "value" } else { "code" }].take())
}

/// Additions through all nodes each get a sum of their own. One that is refused changes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn each_addition_counts_once() {
    let fleet = start().await;
    let replies =
        join_all((0..30).map(|at| add(&fleet, at % 3 + 1, "/v1/counters/n?timeout=60000", &[]))).await;
    let mut sums = Vec::from_iter(replies.iter().map(|(status, sum)| (sum.as_u64(), *status)));
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter((1..=30).map(|sum| (Some(sum), if sum == 1 { 201 } else { 200 }))));

    assert!(fleet.http_client(1).put("text", "30\n").await.is_done());
    for (path, headers, expected) in [
        ("n?by=9223372036854775807", &[][..], (409, json!("counter_overflow"))),
        ("n?by=9223372036854775808", &[], (400, json!("bad_request"))),
        ("text", &[], (409, json!("not_a_counter"))),
        ("n", &[("if-match", "\"29\"")], (412, json!("version_mismatch"))),
        ("n", &[("if-none-match", "*")], (412, json!("version_mismatch"))),
        ("n?by=-31", &[("if-match", "\"30\"")], (200, json!(-1))),
    ] {
        assert_eq!(add(&fleet, 2, &format!("/v1/counters/{path}"), headers).await, expected, "{path}");
    }
    assert_eq!(fleet.http_client(3).value("n").await.as_deref(), Some(&b"-1"[..]));
}

/// A counter in a full space can change as long as its value does not get longer.
#[tokio::test(flavor = "multi_thread")]
async fn a_quota_counts_the_real_length() {
    let fleet = start().await;
    let space = json!({"name": "full", "bytes_max": 2}).to_string();
    assert_eq!(fleet.http_client(1).ask(Method::POST, "/v1/spaces", &[], space).await.status, 200);
    for (amount, expected) in [
        (8, (201, json!(8))),
        (1, (200, json!(9))),
        (1, (507, json!("insufficient_storage"))),
        (-9, (200, json!(0))),
    ] {
        assert_eq!(add(&fleet, 1, &format!("/v1/spaces/full/counters/n?by={amount}"), &[]).await, expected);
    }
}
