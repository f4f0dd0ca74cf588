//! Publish and subscribe share their persistent topics with the partitioned log.

use crate::messages::messaging::{Messaging, Peer};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tests::{Shape, eventually, http, run};

/// Sends a request to node 1; a body that is no string goes as JSON.
async fn call(
    nodes: &Messaging,
    token: &str,
    method: Method,
    path: &str,
    body: Value,
) -> (StatusCode, String) {
    let request = http().request(method, format!("http://{}/v1/{path}", nodes.http(1)));
    let request = if token.is_empty() { request } else { request.bearer_auth(token) };
    let request = match body {
        Value::Null => request,
        Value::String(text) => request.body(text),
        json => request.header("content-type", "application/json").body(json.to_string()),
    };
    let response = request.send().await.expect("answered");
    (response.status(), response.text().await.expect("text"))
}

async fn succeed(nodes: &Messaging, method: Method, path: &str, body: Value) -> String {
    let (status, text) = call(nodes, "", method, path, body).await;
    assert!(status.is_success(), "{path}: {text}");
    text
}

async fn subscribe(nodes: &Messaging, subscription: &str) -> Peer {
    let mut peer = nodes.pubsub(1).await;
    assert_eq!(peer.ask(&format!("SUB {subscription}")).await, "OK", "{subscription}");
    peer
}

/// Each interface sees the other's topics and records, and each kind of topic follows its own rules.
#[tokio::test(flavor = "multi_thread")]
async fn topics_are_shared_with_the_log() {
    let nodes = Messaging::start(1).await;
    own_topics_are_logs(&nodes).await;
    logs_are_persistent_topics(&nodes).await;
    partitions_have_their_own_numbers(&nodes).await;
}

async fn own_topics_are_logs(nodes: &Messaging) {
    nodes.keep("bills", json!({})).await;
    let mut subscriber = subscribe(nodes, "bills").await;
    succeed(nodes, Method::POST, "topics/bills/records", json!("a")).await;
    for _ in 0..2 {
        let published =
            succeed(nodes, Method::POST, "pubsub/topics/bills?stamp=s&reply=r", json!("bb")).await;
        assert!(published.ends_with(r#""number":2}"#), "{published}");
    }
    assert_eq!([subscriber.line().await, subscriber.line().await], ["MSG bills #1 a", "MSG bills #2 (r) bb"]);

    // The setting alone decides whether such a topic is live, and its numbers continue.
    let mut publisher = nodes.pubsub(1).await;
    succeed(nodes, Method::DELETE, "pubsub/settings/bills", Value::Null).await;
    assert!(!publisher.ask("PUB bills live").await.contains('#'));
    nodes.keep("bills", json!({"bytes_max": 205})).await;
    assert_eq!(publisher.ask("PUB bills ccc").await, "OK #3");
    let until_kept = async |wanted: Value| {
        let kept = async || Some(nodes.cluster.nodes()[0].get_json("/v1/pubsub").await?["kept"][0].take());
        eventually("retention has run", async || (kept().await? == wanted).then_some(())).await;
    };
    until_kept(json!({"topic": "bills", "messages": 2, "bytes": 205})).await;
    assert_eq!(succeed(nodes, Method::GET, "topics/bills/lines", Value::Null).await, "bb\nccc\n");

    // Subscribers follow a deleted topic into its successor.
    subscriber.line_with("#3 ccc").await;
    succeed(nodes, Method::DELETE, "topics/bills", Value::Null).await;
    let publish = async || call(nodes, "", Method::POST, "pubsub/topics/bills", json!("d")).await.0;
    eventually("the topic is created again", async || publish().await.is_success().then_some(())).await;
    assert_eq!(subscriber.line().await, "MSG bills #1 d");
}

async fn logs_are_persistent_topics(nodes: &Messaging) {
    let mut early = subscribe(nodes, "log.a").await;
    nodes.keep("log.*", json!({"count_max": 0})).await;
    // The setting of a deleted topic stays, and must spare its successor too.
    nodes.keep("log.again", json!({"count_max": 0})).await;
    succeed(nodes, Method::DELETE, "topics/log.again", Value::Null).await;
    succeed(nodes, Method::POST, "topics", json!({"name": "log.again"})).await;
    succeed(nodes, Method::POST, "topics/log.again/records", json!("kept")).await;
    succeed(nodes, Method::POST, "topics", json!({"name": "log.a"})).await;
    succeed(nodes, Method::POST, "topics/log.a/records?key=k", json!("one")).await;
    assert_eq!(early.line().await, "MSG log.a #1 one");
    assert!(run(["pub", "log.a", "two", "--nodes", nodes.http(1)]).await.status.success());

    // Once an own topic is trimmed, the limits have had their chance at the other ones, which sort before it.
    succeed(nodes, Method::POST, "pubsub/topics/log.b", json!("x")).await;
    let lines = async || succeed(nodes, Method::GET, "topics/log.b/lines", Value::Null).await;
    eventually("retention has run", async || lines().await.is_empty().then_some(())).await;
    let printed = run(["sub", "log.a", "--from", "1", "--count", "2", "--nodes", nodes.http(1)]).await;
    assert_eq!(printed.stdout, b"one\ntwo\n");
    assert_eq!(succeed(nodes, Method::GET, "topics/log.again/lines", Value::Null).await, "kept\n");
}

async fn partitions_have_their_own_numbers(nodes: &Messaging) {
    succeed(nodes, Method::POST, "topics", json!({"name": "wide"})).await;
    let (mut all, mut named) = (subscribe(nodes, "wide").await, subscribe(nodes, "wide AS a").await);
    succeed(nodes, Method::PATCH, "topics/wide", json!({"partitions": 3})).await;
    assert!(named.line().await.starts_with("END wide each partition numbers its own messages"));
    succeed(nodes, Method::POST, "topics/wide/records?partition=2", json!("a")).await;
    assert_eq!(all.line().await, "MSG wide/2 #1 a");
    let mut publisher = nodes.pubsub(1).await;
    assert_eq!(publisher.ask("PUB wide/2 b").await, "OK #2 PARTITION 2");
    assert_eq!(subscribe(nodes, "wide FROM 2").await.line().await, "MSG wide/2 #2 b");
    for expected in ["a\n", "b\n"] {
        let take = ["sub", "wide/2", "--group", "g", "--name", "n", "--from", "1", "--count", "1"];
        assert_eq!(run(take.iter().chain(&["--nodes", nodes.http(1)])).await.stdout, expected.as_bytes());
    }
    let stamped = async || succeed(nodes, Method::POST, "pubsub/topics/wide?stamp=s", json!("c")).await;
    assert_eq!(stamped().await, stamped().await);
    for refused in
        ["SUB wide GROUP g", "SUB wide AS a", "SUB wide/3", "PUB wide/3 x", "SUB live/0", "PUB live/0 x"]
    {
        assert!(publisher.ask(refused).await.starts_with("ERR bad_request"), "{refused}");
    }
}

/// A token's topic scopes limit it on persistent topics, in every operation and before they exist, but not on live ones.
#[tokio::test(flavor = "multi_thread")]
async fn topic_scopes_apply() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = directory.path().join("first").display().to_string();
    let admin = String::from_utf8(run(["token", "first"]).await.stdout).expect("text");
    std::fs::write(&first, &admin).expect("a file of the test's own");
    let settings = vec!["access.tokens=required".to_owned(), format!("access.first_token_file={first}")];
    let mut nodes =
        Messaging::prepare(&Shape { nodes: 1, settings, ..Shape::default() }.with_fast_elections());
    nodes.cluster.start_all().await;
    let create = ["token", "create", "t", "--role", "write", "--service", "pubsub", "--keys", "topics/open"];
    let create = [&create[..], &["--token-file", &first, "--nodes", nodes.http(1)]].concat();
    let created =
        eventually("a token", async || Some(run(&create).await).filter(|run| run.status.success())).await;
    let (admin, token) = (admin.trim(), std::str::from_utf8(&created.stdout).expect("text").trim());
    let status = async |method, path: &str, body| call(&nodes, token, method, path, body).await.0;
    let keeps =
        async || status(Method::PUT, "pubsub/settings/open.own", json!({})).await.is_success().then_some(());
    eventually("the token makes a topic persistent", keeps).await;
    let sign_in = async |subscription: &str| {
        let mut peer = nodes.pubsub(1).await;
        assert_eq!(peer.ask(&format!("auth {token}\nSUB {subscription}")).await, "OK");
        peer
    };
    let (mut early, mut pattern) = (sign_in("shut").await, sign_in(">").await);
    for name in ["open", "shut"] {
        assert!(call(&nodes, admin, Method::POST, "topics", json!({"name": name})).await.0.is_success());
    }
    assert!(early.line().await.starts_with("END shut the token t may not read the topic shut"));

    assert!(call(&nodes, admin, Method::POST, "pubsub/topics/shut?keep", json!("x")).await.0.is_success());
    for topic in ["open", "open.own", "live"] {
        assert_eq!(status(Method::POST, &format!("pubsub/topics/{topic}"), json!("x")).await, StatusCode::OK);
        assert!(pattern.line().await.starts_with(&format!("MSG {topic} ")));
    }
    assert_eq!(status(Method::PUT, "pubsub/settings/open.*", json!({})).await, StatusCode::NO_CONTENT);
    assert!(call(&nodes, admin, Method::PUT, "pubsub/settings/shut.own", json!({})).await.0.is_success());
    for (method, path, body) in [
        (Method::PUT, "pubsub/settings/future", json!({})),
        (Method::PUT, "pubsub/settings/*.own", json!({})),
        (Method::DELETE, "pubsub/settings/shut.own", Value::Null),
        (Method::POST, "pubsub/topics/shut.own", json!("x")),
        (Method::POST, "pubsub/topics/shut", json!("x")),
        (Method::GET, "pubsub/topics/shut", Value::Null),
        (Method::GET, "pubsub/events?topic=shut", Value::Null),
        (Method::POST, "pubsub/acks?topic=shut&as=a&number=1", Value::Null),
        (Method::PUT, "pubsub/settings/shut", json!({"count_max": 0})),
    ] {
        assert_eq!(status(method, path, body).await, StatusCode::FORBIDDEN, "{path}");
    }
    assert!(!call(&nodes, token, Method::GET, "pubsub", Value::Null).await.1.contains("shut"));
}
