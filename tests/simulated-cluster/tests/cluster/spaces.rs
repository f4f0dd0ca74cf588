//! Spaces over HTTP: created, limited, closed and removed while nodes come and go.

use crate::fleet::{Fleet, eventually};
use crate::http_client::{Answer, NodeHttpClient};
use crate::settings::{NODES, Settings};
use reqwest::Method;
use serde_json::{Value, json};

/// How many keys there are: more than are freed at once.
const KEYS: usize = 3_000;

/// Sends a request that must be answered with `status`.
async fn ask(http_client: &NodeHttpClient, status: u16, method: Method, path: &str, body: &str) -> Answer {
    let answer = http_client.ask(method, path, &[], body.to_owned()).await;
    assert_eq!(answer.status, status, "{path}: {}", answer.text());
    answer
}

async fn create(http_client: &NodeHttpClient, rules: &Value) {
    ask(http_client, 200, Method::POST, "/v1/spaces", &rules.to_string()).await;
}

/// Writes keys in a space, several at once.
async fn fill(http_client: &NodeHttpClient, space: &str) {
    let numbers: Vec<usize> = (0..KEYS).collect();
    for numbers in numbers.chunks(500) {
        let put = |number: &usize| json!({"op": "put", "key": format!("key{number}"), "value": "v"});
        let body = json!({ "operations": numbers.iter().map(put).collect::<Vec<_>>() }).to_string();
        let path = format!("/v1/spaces/{space}/batch");
        let answer =
            http_client.ask(Method::POST, &path, &[("content-type", "application/json")], body).await;
        assert_eq!(answer.json()["answers"].as_array().unwrap().len(), numbers.len(), "{}", answer.text());
        assert!(answer.json()["answers"].as_array().unwrap().iter().all(|of| of["status"] == 201));
    }
}

/// A space as a node reports it.
async fn told(http_client: &NodeHttpClient, space: &str) -> Option<Value> {
    let spaces = ask(http_client, 200, Method::GET, "/v1/spaces", "").await.json();
    spaces["spaces"].as_array().unwrap().iter().find(|of| of["name"] == space).cloned()
}

/// A space that is removed while a node is down disappears at once on every other node; the returning node frees its data,
/// and a new space with that name starts empty.
#[tokio::test(flavor = "multi_thread")]
async fn a_space_is_removed_while_a_node_is_away() {
    let fleet = Fleet::start(Settings::groups(3)).await;
    create(&fleet.http_client(1), &json!({"name": "billing"})).await;
    fill(&fleet.http_client(2), "billing").await;
    let held = told(&fleet.http_client(3), "billing").await.unwrap();
    assert_eq!(held["keys"], KEYS, "{held}");
    ask(&fleet.http_client(1), 200, Method::GET, "/v1/spaces/billing/kv/key7", "").await;
    ask(&fleet.http_client(1), 404, Method::GET, "/v1/kv/key7", "").await;
    fleet.stop_node(3).await;
    let http_client = fleet.http_client(1);
    ask(&http_client, 200, Method::DELETE, "/v1/spaces/billing", "").await;
    for node in [1, 2] {
        let path = "/v1/spaces/billing/kv/key7";
        let gone = ask(&fleet.http_client(node), 404, Method::GET, path, "").await;
        assert_eq!(gone.json()["code"], "unknown_space", "{}", gone.text());
        ask(&fleet.http_client(node), 404, Method::PUT, path, "v").await;
    }
    create(&http_client, &json!({"name": "billing"})).await;
    ask(&http_client, 201, Method::PUT, "/v1/spaces/billing/kv/key7", "new").await;
    fleet.start_all().await;
    for node in NODES {
        let read = ask(&fleet.http_client(node), 200, Method::GET, "/v1/spaces/billing/kv/key7", "").await;
        assert_eq!(read.text(), "new");
        ask(&fleet.http_client(node), 404, Method::GET, "/v1/spaces/billing/kv/key8", "").await;
        eventually("nothing is left of the former", async || {
            let mut keys = 0;
            for group in 1..=3 {
                keys += fleet.replica(node, group).await["keys"].as_u64()?;
            }
            (keys == 1).then_some(())
        })
        .await;
    }
}

/// A space keeps to its limits from one request to the next, whichever groups its keys are in; what a change of it does not
/// name stays, and `default` is bound by none of it.
#[tokio::test(flavor = "multi_thread")]
async fn a_space_keeps_to_its_rules() {
    let fleet = Fleet::start(Settings::groups(3)).await;
    let rules = json!({"name": "small", "keys_max": 10, "value_bytes_max": 4});
    create(&fleet.http_client(1), &rules).await;
    let path = |number: usize| format!("/v1/spaces/small/kv/key{number}");
    for number in 0..10 {
        ask(&fleet.http_client(1 + number as u64 % 3), 201, Method::PUT, &path(number), "v").await;
    }
    for http_client in NODES.map(|node| fleet.http_client(node)) {
        let full = ask(&http_client, 507, Method::PUT, &path(10), "v").await;
        assert_eq!(full.json()["code"], "insufficient_storage");
        ask(&http_client, 200, Method::PUT, &path(3), "w").await;
        ask(&http_client, 413, Method::PUT, &path(3), "12345").await;
        ask(&http_client, 201, Method::PUT, "/v1/kv/key10", "12345").await;
        ask(&http_client, 204, Method::DELETE, "/v1/kv/key10", "").await;
    }
    let set = async |rules: Value| {
        ask(&fleet.http_client(2), 200, Method::PUT, "/v1/spaces/small", &rules.to_string()).await;
        // The leader of a key's group checks the rules, too, and may hear of them a moment after the answer.
        for http_client in NODES.map(|node| fleet.http_client(node)) {
            eventually("the node knows the new rules", async || {
                told(&http_client, "small").await.filter(|shown| shown["access"] == rules["access"])
            })
            .await;
        }
    };
    set(json!({"access": "read-only"})).await;
    let http_client = fleet.http_client(2);
    ask(&http_client, 403, Method::DELETE, &path(3), "").await;
    ask(&http_client, 200, Method::GET, &path(3), "").await;
    set(json!({"access": "full", "keys_max": null})).await;
    ask(&http_client, 201, Method::PUT, &path(10), "v").await;
    ask(&http_client, 413, Method::PUT, &path(3), "12345").await;
    let shown = told(&http_client, "small").await.unwrap();
    assert_eq!((&shown["keys_max"], &shown["value_bytes_max"]), (&Value::Null, &json!(4)), "{shown}");
    for (name, status) in [("small", 409), ("default", 400), ("No", 400), ("", 400)] {
        ask(&http_client, status, Method::POST, "/v1/spaces", &json!({"name": name}).to_string()).await;
    }
    ask(&http_client, 400, Method::DELETE, "/v1/spaces/default", "").await;
    ask(&http_client, 404, Method::DELETE, "/v1/spaces/other", "").await;
}

/// A listing shows the keys of its space alone, and a cursor of one space is refused in another.
#[tokio::test(flavor = "multi_thread")]
async fn a_listing_keeps_to_its_space() {
    let fleet = Fleet::start(Settings::groups(3)).await;
    let http_client = fleet.http_client(1);
    for space in ["one", "two"] {
        create(&http_client, &json!({"name": space})).await;
    }
    for (root, keys) in [("/v1/kv", "ab"), ("/v1/spaces/one/kv", "bcd"), ("/v1/spaces/two/kv", "e")] {
        for key in keys.chars() {
            ask(&http_client, 201, Method::PUT, &format!("{root}/{key}"), root).await;
        }
    }
    let list = async |path: &str| ask(&http_client, 200, Method::GET, path, "").await.json();
    let keys = |page: &Value| -> String {
        page["keys"].as_array().unwrap().iter().map(|of| of["key"].as_str().unwrap()).collect()
    };
    assert_eq!(keys(&list("/v1/kv").await), "ab");
    assert_eq!(keys(&list("/v1/spaces/default/kv").await), "ab");
    assert_eq!(keys(&list("/v1/spaces/two/kv").await), "e");
    let first = list("/v1/spaces/one/kv?limit=2").await;
    assert_eq!(keys(&first), "bc");
    let cursor = first["cursor"].as_str().unwrap();
    assert_eq!(keys(&list(&format!("/v1/spaces/one/kv?cursor={cursor}")).await), "d");
    let refused =
        ask(&http_client, 400, Method::GET, &format!("/v1/spaces/two/kv?cursor={cursor}"), "").await;
    assert_eq!(refused.json()["code"], "bad_cursor");
}
