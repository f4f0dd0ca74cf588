//! Publish and subscribe share their persistent topics with the partitioned log.

use crate::support::{ClusterExt, MessagingCluster, one_node, require_tokens, until, until_some};
use serde_json::{Value, json};

/// Each interface sees the other's topics and records, and each kind of topic follows its own rules.
#[tokio::test(flavor = "multi_thread")]
async fn topics_are_shared_with_the_log() {
    let nodes = MessagingCluster::start(1).await;
    own_topics_are_logs(&nodes).await;
    logs_are_persistent_topics(&nodes).await;
    partitions_have_their_own_numbers(&nodes).await;
}

async fn own_topics_are_logs(nodes: &MessagingCluster) {
    nodes.keep("bills", json!({})).await;
    let mut subscriber = nodes.subscribe(1, "bills").await;
    nodes.api().call("POST /v1/topics/bills/records", "a").await;
    for _ in 0..2 {
        let published = nodes.api().call("POST /v1/pubsub/topics/bills?stamp=s&reply=r", "bb").await.text();
        assert!(published.ends_with(r#""number":2}"#), "{published}");
    }
    assert_eq!([subscriber.line().await, subscriber.line().await], ["MSG bills #1 a", "MSG bills #2 (r) bb"]);

    // The setting alone decides whether such a topic is live, and its numbers continue.
    let mut publisher = nodes.pubsub(1).await;
    nodes.api().call("DELETE /v1/pubsub/settings/bills", "").await;
    assert!(!publisher.ask("PUB bills live").await.contains('#'));
    nodes.keep("bills", json!({"bytes_max": 205})).await;
    assert_eq!(publisher.ask("PUB bills ccc").await, "OK #3");
    let until_kept = async |wanted: Value| {
        let kept = async || Some(nodes.cluster.nodes()[0].get_json("/v1/pubsub").await?["kept"][0].take());
        until_some("retention has run", async || (kept().await? == wanted).then_some(())).await;
    };
    until_kept(json!({"topic": "bills", "messages": 2, "bytes": 205})).await;
    assert_eq!(nodes.api().call("GET /v1/topics/bills/lines", "").await.text(), "bb\nccc\n");

    // Subscribers follow a deleted topic into its successor.
    subscriber.line_with("#3 ccc").await;
    nodes.api().call("DELETE /v1/topics/bills", "").await;
    let publish = async || nodes.api().send("POST /v1/pubsub/topics/bills", "d").await;
    until("the topic is created again", async || publish().await.is_success()).await;
    assert_eq!(subscriber.line().await, "MSG bills #1 d");
}

async fn logs_are_persistent_topics(nodes: &MessagingCluster) {
    let mut early = nodes.subscribe(1, "log.a").await;
    nodes.keep("log.*", json!({"count_max": 0})).await;
    // The setting of a deleted topic stays, and must spare its successor too.
    nodes.keep("log.again", json!({"count_max": 0})).await;
    nodes.api().call("DELETE /v1/topics/log.again", "").await;
    nodes.api().call("POST /v1/topics", json!({"name": "log.again"})).await;
    nodes.api().call("POST /v1/topics/log.again/records", "kept").await;
    nodes.api().call("POST /v1/topics", json!({"name": "log.a"})).await;
    nodes.api().call("POST /v1/topics/log.a/records?key=k", "one").await;
    assert_eq!(early.line().await, "MSG log.a #1 one");
    nodes.cluster.flotilla(0, "pub log.a two").await;

    // Once an own topic is trimmed, the limits have had their chance at the other ones, which sort before it.
    nodes.api().call("POST /v1/pubsub/topics/log.b", "x").await;
    let lines = async || nodes.api().call("GET /v1/topics/log.b/lines", "").await.text();
    until("retention has run", async || lines().await.is_empty()).await;
    assert_eq!(nodes.cluster.cli().text("sub log.a --from 1 --count 2").await, "one\ntwo\n");
    assert_eq!(nodes.api().call("GET /v1/topics/log.again/lines", "").await.text(), "kept\n");
}

async fn partitions_have_their_own_numbers(nodes: &MessagingCluster) {
    nodes.api().call("POST /v1/topics", json!({"name": "wide"})).await;
    let (mut all, mut named) = (nodes.subscribe(1, "wide").await, nodes.subscribe(1, "wide AS a").await);
    nodes.api().call("PATCH /v1/topics/wide", json!({"partitions": 3})).await;
    assert!(named.line().await.starts_with("END wide each partition numbers its own messages"));
    nodes.api().call("POST /v1/topics/wide/records?partition=2", "a").await;
    assert_eq!(all.line().await, "MSG wide/2 #1 a");
    let mut publisher = nodes.pubsub(1).await;
    assert_eq!(publisher.ask("PUB wide/2 b").await, "OK #2 PARTITION 2");
    assert_eq!(nodes.subscribe(1, "wide FROM 2").await.line().await, "MSG wide/2 #2 b");
    for expected in ["a\n", "b\n"] {
        assert_eq!(
            nodes.cluster.cli().text("sub wide/2 --group g --name n --from 1 --count 1").await,
            expected
        );
    }
    let stamped = async || nodes.api().call("POST /v1/pubsub/topics/wide?stamp=s", "c").await.text();
    assert_eq!(stamped().await, stamped().await);
    for refused in
        ["SUB wide GROUP g", "SUB wide AS a", "SUB wide/3", "PUB wide/3 x", "SUB live/0", "PUB live/0 x"]
    {
        assert!(publisher.ask(refused).await.starts_with("ERR bad_request"), "{refused}");
    }
}

/// A token's topic scopes limit it in every operation, also before a topic exists.
#[tokio::test(flavor = "multi_thread")]
async fn topic_scopes_apply() {
    let mut nodes = MessagingCluster::prepare(&one_node().with_fast_elections());
    let admin = nodes.api().with_token(&require_tokens(&mut nodes.cluster).await).below("/v1/");
    nodes.cluster.start_all().await;
    let cli = nodes.cluster.cli().with_token_file(&nodes.cluster.path("first-token"));
    let token = cli.text("token create t --role write --service pubsub --keys topics/open").await;
    let (token, scoped) = (token.trim(), nodes.api().with_token(token.trim()).below("/v1/"));
    let keeps = async || scoped.send("PUT pubsub/settings/open.own", json!({})).await.is_success();
    until("the token makes a topic persistent", keeps).await;
    let mut pattern = nodes.pubsub(1).await;
    assert_eq!(pattern.ask(&format!("auth {token}\nSUB >")).await, "OK");
    assert!(
        pattern.ask("SUB shut").await.starts_with("ERR forbidden: the token t may not read the topic shut")
    );
    for name in ["open", "shut"] {
        admin.call("POST topics", json!({"name": name})).await;
    }

    admin.call("POST pubsub/topics/shut?keep", "x").await;
    for topic in ["open", "open.own", "open.live"] {
        scoped.send(&format!("POST pubsub/topics/{topic}"), "x").await.expect(200);
        assert!(pattern.line().await.starts_with(&format!("MSG {topic} ")));
    }
    scoped.send("PUT pubsub/settings/open.*", json!({})).await.expect(204);
    admin.call("PUT pubsub/settings/shut.own", json!({})).await;
    for (line, body) in [
        ("PUT pubsub/settings/future", json!({})),
        ("PUT pubsub/settings/*.own", json!({})),
        ("DELETE pubsub/settings/shut.own", Value::Null),
        ("POST pubsub/topics/shut.own", json!("x")),
        ("POST pubsub/topics/shut", json!("x")),
        ("POST pubsub/topics/live", json!("x")),
        ("GET pubsub/topics/shut", Value::Null),
        ("GET pubsub/events?topic=shut", Value::Null),
        ("POST pubsub/acks?topic=shut&as=a&number=1", Value::Null),
        ("PUT pubsub/settings/shut", json!({"count_max": 0})),
    ] {
        assert_eq!(scoped.send(line, body).await.status, 403, "{line}");
    }
    assert!(!scoped.get("pubsub").await.text().contains("shut"));
}
