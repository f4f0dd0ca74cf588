//! Numbered keys through all nodes at once.

use crate::fleet::Fleet;
use crate::settings::{NODES, Settings};
use common::btree::CollectBTree;
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Each number is issued once, without gaps, in each caller's write order, whether the keys are in one shard or in all.
/// Numbering continues after existing keys, and a key written directly meanwhile is not overwritten.
#[tokio::test(flavor = "multi_thread")]
async fn numbers_have_no_gap() {
    const EACH: u64 = 12;
    let fleet = Fleet::start(Settings::groups(2)).await;
    for prefix in ["jobs/", "%7Bjobs%7D/"] {
        for number in [5, 9] {
            assert!(fleet.http_client(1).put(&format!("{prefix}{number:010}"), "mine").await.is_done());
        }
        let first =
            fleet.http_client(1).ask(Method::POST, &format!("/v1/sequences/{prefix}"), &[], "first").await;
        assert_eq!((first.status, first.json()["number"].as_u64()), (200, Some(10)));
        assert!(fleet.http_client(1).put(&format!("{prefix}0000000015"), "mine").await.is_done());
        let writers = NODES.map(|node| {
            let client = fleet.http_client(node);
            common::task::spawn(async move {
                let mut numbers = Vec::new();
                for round in 0..EACH {
                    let path = format!("/v1/sequences/{prefix}?timeout=60000");
                    let answer = client.ask(Method::POST, &path, &[], format!("{node} {round}")).await;
                    assert_eq!(answer.status, 200, "{answer:?}");
                    let body = answer.json();
                    let (key, number) =
                        (body["key"].as_str().unwrap().to_owned(), body["number"].as_u64().unwrap());
                    assert!(
                        key.ends_with(&format!("jobs/{number:010}"))
                            || key.ends_with(&format!("}}/{number:010}"))
                    );
                    numbers.push((number, format!("{node} {round}")));
                }
                numbers
            })
        });
        let mut all = BTreeSet::new();
        for writer in writers {
            let numbers = writer.await.unwrap();
            assert!(numbers.is_sorted());
            for (number, value) in &numbers {
                let key = format!("{prefix}{number:010}");
                assert_eq!(fleet.http_client(1).value(&key).await.as_deref(), Some(value.as_bytes()));
            }
            all.extend(numbers.into_iter().map(|(number, _)| number));
        }
        let expected: BTreeSet<u64> = (11..=3 * EACH + 11).filter(|number| *number != 15).collect_set();
        assert_eq!(all, expected);
        assert_eq!(
            fleet.http_client(2).value(&format!("{prefix}0000000015")).await.as_deref(),
            Some(&b"mine"[..])
        );
        // A sequence that is forgotten goes on behind the highest number all the same, whatever else stands among them.
        assert!(fleet.http_client(1).put(&format!("{prefix}0000000abc"), "mine").await.is_done());
        let forgotten =
            fleet.http_client(3).ask(Method::DELETE, &format!("/v1/sequences/{prefix}"), &[], "").await;
        assert_eq!(forgotten.status, 204);
        let next =
            fleet.http_client(2).ask(Method::POST, &format!("/v1/sequences/{prefix}"), &[], "next").await;
        assert_eq!(next.json()["number"].as_u64(), Some(3 * EACH + 12));
    }
}

/// A raised sequence continues after the highest of: the requested number, the numbers already issued, and the keys that
/// exist when it starts.
#[tokio::test(flavor = "multi_thread")]
async fn no_number_is_lowered() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let raise = async |node: u64, last: u64| {
        let body = format!(r#"{{"prefix":"jobs/","last":{last}}}"#);
        let answer = fleet.http_client(node).ask(Method::POST, "/v1/sequences", &[], body).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.json()["last"].as_u64().unwrap()
    };
    let next = async |node: u64| {
        let answer = fleet.http_client(node).ask(Method::POST, "/v1/sequences/jobs/", &[], "job").await;
        answer.json()["number"].as_u64().unwrap()
    };
    assert!(fleet.http_client(1).put("jobs/0000000005", "mine").await.is_done());
    assert_eq!(raise(1, 3).await, 5);
    let gone = fleet.http_client(1).ask(Method::DELETE, "/v1/kv/jobs/0000000005", &[], "").await;
    assert_eq!((gone.status, next(2).await), (204, 6));
    assert_eq!((raise(3, 42).await, next(2).await), (42, 43));
    assert_eq!((raise(1, 7).await, next(3).await), (43, 44));
}

/// A sequence begins, and is raised, in the time of any other request where very many keys under its prefix
/// begin with digits and have no number.
#[tokio::test(flavor = "multi_thread")]
async fn keys_without_a_number_do_not_hold_a_sequence_up() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let client = fleet.http_client(1);
    let keys: Vec<u32> = (1..=20_000).collect();
    for keys in keys.chunks(1_000) {
        let put = |key: &u32| json!({"op": "put", "key": format!("users/{key}"), "value": "mine"});
        let written = client.batch(&keys.iter().map(put).collect::<Value>()).await;
        assert_eq!(written.status, 200, "{written:?}");
        assert!(written.json()["answers"].as_array().unwrap().iter().all(|of| of["status"] == 201));
    }
    for number in 1..=2 {
        let next = client.ask(Method::POST, "/v1/sequences/users/", &[], "next").await;
        assert_eq!((next.status, next.json()["number"].as_u64()), (200, Some(number)), "{next:?}");
        // What is there is looked for once more.
        let forgotten = client.ask(Method::DELETE, "/v1/sequences/users/", &[], "").await;
        assert_eq!(forgotten.status, 204, "{forgotten:?}");
    }
    let raised = client.ask(Method::POST, "/v1/sequences", &[], r#"{"prefix":"users/","last":1}"#).await;
    assert_eq!((raised.status, raised.json()["last"].as_u64()), (200, Some(2)), "{raised:?}");
}
