//! Watches on any node deliver every change once across leader changes, restarts and shard moves.

use crate::fleet::{Fleet, eventually};
use crate::http_client::{Answer, NodeHttpClient};
use crate::settings::{NODES, SHARDS, Settings, address, host, others};
use kvserver::{JoinConfig, NodeConfig};
use raftstore::LinkConfig;
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Each shard's changes in delivery order: revision and key.
type Heard = BTreeMap<u64, Vec<(u64, String)>>;

/// Watches all keys from `token`, at each node in turn, until it has received `last` changes.
async fn follow(clients: Vec<NodeHttpClient>, mut token: String, last: Arc<AtomicU64>) -> Heard {
    let mut received = Heard::new();
    let mut count = 0;
    for http_client in clients.iter().cycle() {
        let path = format!("/v1/watch?wait=300&from={token}");
        // A node may be down just now.
        let Ok(answer) = http_client.try_ask(Method::GET, &path, &[], "").await else { continue };
        if answer.status != 200 {
            assert_eq!(answer.json()["retryable"], true, "{answer:?}");
            continue;
        }
        let body = answer.json();
        assert!(body.get("compacted").is_none(), "nothing is forgotten so soon");
        token = body["token"].as_str().unwrap().to_owned();
        for change in body["changes"].as_array().unwrap() {
            let of_shard = received.entry(change["shard"].as_u64().unwrap()).or_default();
            let key = change["key"].as_str().unwrap().to_owned();
            of_shard.push((change["revision"].as_u64().unwrap(), key));
            count += 1;
        }
        if count >= last.load(Ordering::Relaxed) {
            break;
        }
    }
    received
}

/// Callers that switch nodes on every poll receive every change once and in order, while a leader restarts and shards move
/// to a new group.
#[tokio::test(flavor = "multi_thread")]
async fn every_change_is_delivered_once() {
    const ROUNDS: usize = 60;
    let fleet = Fleet::start(Settings::groups(2)).await;
    // The address of a node that starts again is another: these callers know it by its first one, and go on with others.
    let clients: Vec<NodeHttpClient> = NODES.map(|node| fleet.http_client(node)).into();
    let begun = clients[0].get("/v1/watch?wait=0").await.json();
    assert_eq!(begun["changes"], json!([]));
    let token = begun["token"].as_str().unwrap();
    let last = Arc::new(AtomicU64::new(u64::MAX));
    let followers: Vec<_> = (0..3)
        .map(|first| {
            let mut clients = clients.clone();
            clients.rotate_left(first);
            common::task::spawn(follow(clients, token.to_owned(), last.clone()))
        })
        .collect();
    let writer = {
        let clients = [clients[0].clone(), clients[1].clone()];
        common::task::spawn(async move {
            let mut revisions = BTreeMap::new();
            for round in 0..ROUNDS {
                for number in 0..10 {
                    let key = format!("key{number}");
                    let done = clients[number % 2].put(&key, format!("{round}")).await;
                    assert!(done.is_done(), "{done:?}");
                    let header_u64 = |name: &str| done.header(name).unwrap().parse::<u64>().unwrap();
                    revisions.insert((header_u64("flotilla-shard"), header_u64("flotilla-revision")), key);
                }
            }
            revisions
        })
    };
    fleet.stop_node(3).await;
    let added = clients[0].ask(Method::POST, "/v1/cluster/groups", &[], r#"{"count":1}"#).await;
    assert_eq!(added.status, 200, "{added:?}");
    fleet.start_node(3).await;
    let written = writer.await.unwrap();
    eventually("all shards have moved", async || {
        let map = fleet.http_client(1).map().await;
        map["moves"].as_array()?.is_empty().then_some(())
    })
    .await;
    last.store(10 * ROUNDS as u64, Ordering::Relaxed);
    for follower in followers {
        let received =
            tokio::time::timeout(Duration::from_secs(30), follower).await.expect("all is heard").unwrap();
        assert!(received.len() <= SHARDS as usize);
        for (shard, changes) in received {
            let expected: Vec<(u64, String)> =
                written.range((shard, 0)..(shard + 1, 0)).map(|((_, at), key)| (*at, key.clone())).collect();
            assert_eq!(changes, expected, "s{shard}");
        }
    }
}

/// The next event of a stream: its kind, its id and its data.
pub(crate) async fn event(stream: &mut reqwest::Response, read: &mut String) -> (String, String, Value) {
    loop {
        if let Some((event, rest)) = read.split_once("\n\n") {
            let field = |name: &str| {
                event.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().to_owned()
            };
            let parsed = (field("event: "), field("id: "), serde_json::from_str(&field("data: ")).unwrap());
            *read = rest.to_owned();
            return parsed;
        }
        let chunk = stream.chunk().await.unwrap().expect("the stream goes on");
        read.push_str(std::str::from_utf8(&chunk).unwrap());
    }
}

/// Waits until the replica at `door` has applied a write of `key`, which another node may have acknowledged.
async fn reach(http_client: &NodeHttpClient, key: &str, written: &Answer) {
    let token = written.header("flotilla-token").unwrap();
    let read = http_client.ask(Method::GET, &format!("/v1/kv/{key}"), &[("flotilla-token", token)], "").await;
    assert!([200, 404].contains(&read.status), "{}", read.text());
}

/// Browsers receive changes as server-sent events with the requested values, and resume from the last id after a disconnect;
/// spaces are separate, and invalid requests are rejected at once.
#[tokio::test(flavor = "multi_thread")]
async fn events_go_on_where_they_stopped() {
    let fleet = Fleet::start(Settings::groups(2)).await;
    let [first, second] = [1, 2].map(|node| fleet.http_client(node));
    first.ask(Method::POST, "/v1/spaces", &[], r#"{"name":"work"}"#).await;
    let open = async |node: u64, query: &str, last: &str| {
        let url = format!("http://{}{query}", fleet.node(node).http_address());
        crate::http_client::http().get(url).header("last-event-id", last).send().await.unwrap()
    };
    let mut stream = open(1, "/v1/watch?prefix=jobs/&values", "").await;
    assert_eq!(stream.headers()["content-type"], "text/event-stream");
    let mut read = String::new();
    let (kind, _, _) = event(&mut stream, &mut read).await;
    assert_eq!(kind, "progress");
    first.ask(Method::PUT, "/v1/spaces/work/kv/jobs%2F1", &[], "other").await;
    second.put("jobs%2F1", "one").await;
    second.put("other", "unheard").await;
    let (kind, id, data) = event(&mut stream, &mut read).await;
    assert_eq!(kind, "message");
    let change = &data["changes"][0];
    assert_eq!(
        (&change["type"], &change["key"], &change["value"]),
        (&json!("put"), &json!("jobs/1"), &json!("one"))
    );
    drop(stream);
    reach(&second, "jobs%2F1", &second.ask(Method::DELETE, "/v1/kv/jobs%2F1", &[], "").await).await;
    let (mut stream, mut read) = (open(2, "/v1/watch?prefix=jobs/&values", &id).await, String::new());
    assert_eq!(event(&mut stream, &mut read).await.0, "progress");
    let (_, _, data) = event(&mut stream, &mut read).await;
    let change = &data["changes"][0];
    assert_eq!((&change["type"], change.get("version"), change.get("value")), (&json!("delete"), None, None));
    for (status, query) in [
        (400, "?key=a&prefix=b"),
        (400, "?key="),
        (400, "?from=nonsense&wait=0"),
        (400, "?wait=soon"),
        (400, &format!("?key=a&wait=0&from={id}")),
        (200, &format!("?prefix=jobs/&wait=0&from={id}")),
    ] {
        let answer = first.get(&format!("/v1/watch{query}")).await;
        assert_eq!(answer.status, status, "{query}: {}", answer.text());
    }
    assert_eq!(first.get("/v1/spaces/nowhere/watch?wait=0").await.status, 404);
    // A poll with `wait=0` still returns the changes since its token, as far as the polled node has applied them.
    let token = first.get("/v1/watch?wait=0").await.json()["token"].as_str().unwrap().to_owned();
    reach(&first, "late", &second.put("late", "x").await).await;
    let response = first.get(&format!("/v1/watch?wait=0&from={token}")).await.json();
    assert_eq!(response["changes"][0]["key"], "late", "{response}");
}

/// The token of a watch of `key` that begins now at `door`.
async fn token_of(http_client: &NodeHttpClient, key: &str) -> String {
    let begun = http_client.get(&format!("/v1/watch?key={key}&wait=0")).await.json();
    begun["token"].as_str().unwrap().to_owned()
}

/// A watch that does not wait still gets its key's change, however many changes to other keys precede it in the shard.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_found_behind_many_others() {
    let fleet = Fleet::start(Settings::default()).await;
    let http_client = fleet.http_client(1);
    let (key, path) = ("{t}key", "%7Bt%7Dkey");
    let token = token_of(&http_client, path).await;
    let neighbour = json!({"op": "put", "key": "{t}neighbour", "value": ""});
    assert_eq!(proto::shard_of(key.as_bytes(), SHARDS), proto::shard_of(b"{t}neighbour", SHARDS));
    let others = json!(vec![neighbour; 1_000]);
    for _ in 0..3 {
        assert!(http_client.batch(&others).await.is_done());
    }
    reach(&http_client, path, &http_client.put(path, "x").await).await;
    let response = http_client.get(&format!("/v1/watch?key={path}&wait=0&from={token}")).await.json();
    assert_eq!(response["changes"][0]["key"], key, "{response}");
}

/// A watch that began before a restore reports that its history is lost, then delivers later changes.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_cluster_says_that_changes_are_forgotten() {
    let (before, after) = (Fleet::start(Settings::default()).await, Fleet::start(Settings::default()).await);
    for number in 0..20 {
        let written = before.http_client(1).put("k", format!("{number}")).await;
        reach(&before.http_client(1), "k", &written).await;
    }
    let token = token_of(&before.http_client(1), "k").await;
    for http_client in NODES.map(|node| after.http_client(node)) {
        let response = http_client.get(&format!("/v1/watch?key=k&wait=0&from={token}")).await.json();
        assert_eq!(response["compacted"], true, "{response}");
        let token = response["token"].as_str().unwrap();
        assert!(http_client.put("k", "new").await.is_done());
        let response = http_client.get(&format!("/v1/watch?key=k&wait=10000&from={token}")).await.json();
        assert_eq!(response["changes"][0]["key"], "k", "{response}");
    }
}

/// A watch at a node that is cut off from its group's leader gets changes from another replica, and ends if the node reaches
/// none.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_passes_by_a_replica_that_is_cut_off() {
    let fleet = Fleet::start(Settings::default()).await;
    let leader = fleet.leader(1).await;
    let [reader, writer] = others(&[leader])[..] else { panic!("there are three nodes") };
    let watch = |token: &str| {
        let (http_client, path) =
            (fleet.http_client(reader), format!("/v1/watch?key=k&wait=30000&from={token}"));
        common::task::spawn(async move { http_client.get(&path).await })
    };
    let watching = watch(&token_of(&fleet.http_client(reader), "k").await);
    // It waits at the reader's own replica.
    sleep(Duration::from_millis(300)).await;
    fleet.network.partition(&[&host(reader)], &[&host(leader)]);
    assert!(fleet.http_client(writer).put("k", "v").await.is_done());
    let response =
        timeout(Duration::from_secs(15), watching).await.expect("the change is heard").unwrap().json();
    assert_eq!(response["changes"][0]["key"], "k", "{response}");
    fleet.partition(&[reader]);
    let ended = timeout(Duration::from_secs(20), watch(response["token"].as_str().unwrap())).await;
    let ended = ended.expect("the watch ends").unwrap();
    assert_eq!((ended.status, &ended.json()["retryable"]), (503, &json!(true)), "{ended:?}");
}

/// Watches at a node go on while the node is being given a replica, however long that takes.
#[tokio::test(flavor = "multi_thread")]
async fn watches_go_on_while_a_replica_arrives() {
    let fleet = Fleet::start(Settings::default()).await;
    let join = Some(JoinConfig { seeds: vec![address(1).peer], address: address(4) });
    fleet.try_start(4, NodeConfig { members: BTreeMap::new(), join, ..fleet.config(4) }).await.unwrap();
    fleet.node(4).ready(Duration::from_secs(60)).await.unwrap();
    let http_client = fleet.http_client(1);
    for number in 0..4 {
        assert!(http_client.put(&format!("large{number}"), vec![b'v'; 1 << 20]).await.is_done());
    }
    let token = token_of(&fleet.http_client(4), "k").await;
    let slow = LinkConfig { bytes_per_second: Some(100 << 10), ..LinkConfig::default() };
    NODES.iter().for_each(|node| fleet.network.set_link(&host(*node), &host(4), slow));
    let drained = http_client.ask(Method::POST, "/v1/cluster/nodes/3/drain", &[], "").await;
    assert!(drained.is_done(), "{drained:?}");
    let replica = async || {
        let status = fleet.http_client(4).get("/v1/status").await.json();
        status["groups"].as_array()?.iter().find(|group| group["id"] == 1).cloned()
    };
    eventually("n4 has a replica that knows its leader", async || {
        replica().await.filter(|replica| !replica["leader"].is_null())
    })
    .await;
    assert!(http_client.put("k", "v").await.is_done());
    let response = fleet.http_client(4).get(&format!("/v1/watch?key=k&wait=5000&from={token}")).await;
    assert_eq!(response.json()["changes"][0]["key"], "k", "{response:?}");
    assert_eq!(replica().await.unwrap()["serving"], false, "the replica has not arrived yet");
}
