//! Tokens and memory on live topics and Redis' channels.

use crate::support::{
    ClusterExt, Connection, RedisConnection, SecuredCluster, ShapeExt, WebSocket, in_time, one_node, until,
};
use client::MessageOrLoss;
use futures_util::future::select_all;
use serde_json::json;
use tests::Ports;

/// A small node with pub/sub, Redis and the chat, which requires tokens.
struct PubsubTestNode {
    secured: SecuredCluster,
    pubsub: Ports,
    redis: Ports,
    chat: Ports,
}

impl PubsubTestNode {
    async fn start() -> Self {
        let mut secured = SecuredCluster::prepare(&one_node().with(&["memory_bytes_max=536870912"])).await;
        let [pubsub, redis, chat] = ["pubsub", "redis", "chat"].map(|name| secured.cluster.enable(name));
        secured.start_all().await;
        secured.api(1).retry("PUT /v1/pubsub/settings/hr.kept", json!({})).await;
        Self { secured, pubsub, redis, chat }
    }

    /// A token for the topics that start with `shop.`.
    async fn shop_token(&self, role: &str, services: &[&str]) -> String {
        self.secured
            .create_token(json!({"name": role, "role": role, "keys": ["topics/shop."], "services": services}))
            .await
    }

    async fn lines(&self, token: &str) -> Connection {
        let mut connection = Connection::open(&self.pubsub.address(0)).await;
        assert_eq!(connection.ask(&format!("auth {token}\nPING")).await, "PONG");
        connection
    }

    async fn redis(&self, token: &str) -> RedisConnection {
        let mut connection = RedisConnection::open(&self.redis.address(0)).await;
        assert_eq!(connection.call(&format!("AUTH {token}")).await, "+OK");
        connection
    }
}

async fn expect_forbidden(connection: &mut Connection, lines: &[&str]) {
    for line in lines {
        let answer = connection.ask(line).await;
        assert!(answer.starts_with("ERR forbidden"), "{line}: {answer}");
    }
}

/// A token's topics and role hold for live messages on every transport, and a refused token counts as an error.
#[tokio::test(flavor = "multi_thread")]
async fn tokens_hold_on_live_topics() {
    let node = PubsubTestNode::start().await;
    let shop = node.shop_token("write", &["pubsub", "redis", "bus", "console", "cluster"]).await;
    scopes_hold_in_redis(&node, &shop).await;
    scopes_hold_over_http(&node, &shop).await;
    scopes_hold_on_lines(&node, &shop).await;
    add_only_roles_replace_nothing(&node).await;

    assert!(Connection::open(&node.chat.address(0)).await.ask("ann").await.contains("unauthorized"));
    let counted = "flotilla_service_errors_total{service=\"chat\",operation=\"auth\"} 1\n";
    until(counted, async || node.secured.api(1).page("/v1/services/metrics").await.contains(counted)).await;
}

async fn scopes_hold_over_http(node: &PubsubTestNode, shop: &str) {
    let api = node.secured.api_as(1, shop).below("/v1/");
    for line in [
        "GET pubsub/topics/hr.a",
        "POST pubsub/topics/hr.a",
        "POST pubsub/topics/hr.a?keep",
        "POST pubsub/topics/hr.a?wait=1",
        "POST pubsub/topics/shop.a?reply=hr.a",
        "POST pubsub/acks?topic=hr.a&as=a&number=1",
        "GET pubsub/events?topic=hr.a",
        "GET bus/feeds/1",
    ] {
        assert_eq!(api.send(line, "").await.status, 403, "{line}");
    }
    for listing in ["/v1/pubsub", "/topics/pubsub"] {
        assert!(node.secured.api(1).page(listing).await.contains("hr.kept"));
        assert!(!node.secured.api_as(1, shop).page(listing).await.contains("hr.kept"));
    }
    let mut socket =
        WebSocket::open_with_token(node.secured.cluster.nodes()[0].http(), "/v1/pubsub/socket", shop).await;
    for command in ["sub", "pub", "req"] {
        socket.send_json(json!({command: "hr.a", "id": 1})).await;
        assert!(socket.json_with("id").await["error"].to_string().contains("forbidden"), "{command}");
    }
}

async fn scopes_hold_on_lines(node: &PubsubTestNode, shop: &str) {
    let (mut admin, mut shop) = (node.lines(&node.secured.admin).await, node.lines(shop).await);
    let refused =
        ["SUB hr.a", "SUB > GROUP g", "PUB hr.a x", "KEEP hr.a x", "REQ hr.a x", "PUB _inbox.ann x"];
    expect_forbidden(&mut shop, &refused).await;
    for line in ["SUB >", "SUB _inbox.>", "SUB shop.jobs.* GROUP g"] {
        assert_eq!(shop.ask(line).await, "OK");
    }
    assert!(admin.ask("SUB __keyevent@0__:set").await.contains("reserved for Redis clients"));
    assert_eq!(admin.ask("PUB hr.b secret").await, "OK 0");
    admin.send("REQ shop.price paint").await;
    let request = shop.line().await;
    let inbox = request
        .strip_prefix("MSG shop.price (")
        .and_then(|rest| rest.strip_suffix(") paint"))
        .expect("the request");
    expect_forbidden(&mut shop, &[&format!("SUB {inbox}"), &format!("KEEP {inbox} 7")]).await;
    assert_eq!(shop.ask(&format!("PUB {inbox} 7")).await, "OK 1");
    assert_eq!(admin.line().await, "ANS 7");
}

async fn scopes_hold_in_redis(node: &PubsubTestNode, token: &str) {
    let admin = &node.secured.admin;
    let (mut shop, mut pattern, mut other) =
        (node.redis(token).await, node.redis(token).await, node.redis(admin).await);
    other.call("SUBSCRIBE hr.a").await;
    other.call("SUBSCRIBE shop.a").await;
    pattern.call("PSUBSCRIBE ?*").await;
    for (command, expected) in [
        ("SUBSCRIBE shop.a hr.a", "-NOPERM"),
        ("SSUBSCRIBE hr.a", "-NOPERM"),
        ("SUBSCRIBE __keyevent@0__:set", "-NOPERM"),
        ("CONFIG SET notify-keyspace-events EA", "-NOPERM"),
        ("PUBLISH hr.a x", "-NOPERM"),
        ("SPUBLISH hr.a x", "-NOPERM"),
        (r#"EVAL "return redis.pcall('publish', 'hr.a', 'x')" 0"#, "-NOPERM"),
        (r#"EVAL_RO "return redis.call('pubsub', 'channels')" 0"#, "shop.a"),
        ("PUBSUB CHANNELS", "shop.a"),
        ("PUBSUB NUMSUB hr.a shop.a", "hr.a :0 shop.a :1"),
        ("MULTI", "+OK"),
        ("PUBLISH shop.a x", "+QUEUED"),
        ("PUBLISH hr.a x", "-NOPERM"),
        ("EXEC", "-EXECABORT"),
        ("MULTI", "+OK"),
        (r#"EVAL "return redis.pcall('spublish', 'hr.a', 'x')" 0"#, "+QUEUED"),
        ("EXEC", "-NOPERM"),
        (&format!("AUTH {admin}"), "+OK"),
        ("PUBLISH hr.a secret", ":1"),
        (&format!("AUTH {token}"), "+OK"),
        ("PUBLISH hr.a x", "-NOPERM"),
        (r#"EVAL "return redis.call('publish', 'shop.a', 'own')" 0"#, ":2"),
    ] {
        let reply = shop.call(command).await;
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
    assert_eq!(pattern.reply().await, "pmessage ?* shop.a own");

    // A subscriber that changes to a narrower token loses what that does not reach.
    for (subscription, end) in [("PSUBSCRIBE hr.*", ":0\r\n+OK\r\n"), ("SUBSCRIBE hr.c", ":1\r\n+OK\r\n")] {
        let mut changing = node.redis(admin).await;
        changing.send(&format!("HELLO 3\n{subscription}\nAUTH {token}\nPUBSUB NUMPAT\nQUIT")).await;
        assert!(changing.0.rest().await.ends_with(end), "{subscription}");
    }
}

async fn add_only_roles_replace_nothing(node: &PubsubTestNode) {
    node.secured.api(1).call("PUT /v1/pubsub/settings/shop.kept.*", json!({})).await;
    for role in ["send", "append"] {
        let token = node.shop_token(role, &["pubsub"]).await;
        let (api, mut lines) =
            (node.secured.api_as(1, &token).below("/v1/pubsub/"), node.lines(&token).await);
        api.send("POST topics/shop.a", "x").await.expect(200);
        api.send("PUT settings/shop.kept.*", json!({"count_max": 1})).await.expect(403);
        api.send("DELETE settings/shop.kept.*", "").await.expect(403);
        assert_eq!(lines.ask(&format!("PUB shop.kept.{role} x")).await, "OK #1");
        expect_forbidden(&mut lines, &["PUB hr.a x", "KEEP shop.a x", "SUB shop.a GROUP g"]).await;
        if role == "send" {
            expect_forbidden(&mut lines, &["SUB shop.a", "SUB shop.>", "REQ shop.a x"]).await;
        } else {
            assert_eq!(lines.ask("SUB shop.kept.send AS ann").await, "OK");
            expect_forbidden(&mut lines, &["ACK shop.kept.send 1"]).await;
        }
    }
}

/// Messages arrive whole and in order, or their client learns why not.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_lost_in_silence() {
    let node = PubsubTestNode::start().await;
    let (api, admin) = (node.secured.api(1).below("/v1/pubsub/"), &node.secured.admin);

    // A message that the log refuses is not retained.
    api.send(&format!("POST topics/hr.kept?keep&stamp={}", "s".repeat(3_401)), "x").await.expect(400);
    api.get("topics/hr.kept").await.expect(404);
    assert!(
        api.send("POST topics/hr.kept?wait=1", "x")
            .await
            .expect(504)
            .text()
            .contains("published as number 1")
    );

    // Messages still queued when a client unsubscribes arrive before the confirmation, never after it.
    let mut leaving = node.redis(admin).await;
    leaving.send("HELLO 3\nSUBSCRIBE a\nPUBLISH a late\nUNSUBSCRIBE\nQUIT").await;
    assert!(leaving.0.rest().await.replace("\r\n", " ").ends_with("late >3 $11 unsubscribe $1 a :0 +OK "));

    long_messages_arrive_whole(&node).await;
    a_member_resumes_more_than_a_page(&node).await;

    // Idle subscriptions take little memory: these stay within the first 256 KiB, which are free.
    let mut idle = node.lines(admin).await;
    for index in 0..32 {
        assert_eq!(idle.ask(&format!("SUB idle.{index}.*")).await, "OK");
    }
    let metrics = node.secured.api(1).get("/metrics").await;
    assert_eq!(metrics.sample("flotilla_request_memory_bytes{account=\"bus subscriptions\"}"), 0);

    a_stalled_subscriber_learns_its_loss(&node).await;

    // Clients that announce more than the node has, and then stall, are refused or disconnected.
    let mut stalled = Vec::new();
    for _ in 0..8 {
        let mut connection = node.redis(admin).await;
        connection.send("*2\r\n$4\r\nECHO\r\n$20000000").await;
        stalled.push(Box::pin(async move { connection.try_reply().await }));
    }
    let (reply, _, _others) = select_all(stalled).await;
    assert!(reply.is_none_or(|reply| reply.starts_with("-TRYAGAIN")));
    assert_eq!(node.redis(admin).await.call("PING").await, "+PONG");
}

async fn long_messages_arrive_whole(node: &PubsubTestNode) {
    let (admin, long) = (&node.secured.admin, "größe".repeat(20_000));
    let (mut redis, mut lines) = (node.redis(admin).await, node.lines(admin).await);
    let mut events =
        node.secured.client_as(&node.shop_token("read", &["pubsub"]).await).await.subscribe("shop.a");
    in_time(events.begin()).await.expect("the token may subscribe");
    redis.call("SUBSCRIBE shop.a").await;
    lines.ask("SUB shop.a").await;
    let mut publisher = node.redis(admin).await;
    publisher
        .send(&format!(
            "*3\r\n$7\r\nPUBLISH\r\n$6\r\nshop.a\r\n${}\r\n{long}\r\nPUBLISH shop.a short",
            long.len()
        ))
        .await;
    for text in [&*long, "short"] {
        assert_eq!(redis.reply().await, format!("message shop.a {text}"));
        assert_eq!(lines.line().await, format!("MSG shop.a {text}"));
        assert_eq!(in_time(events.next()).await.expect("a message").payload, text);
    }
    node.secured.api(1).call("DELETE /v1/tokens/read", "").await;
    assert_eq!(in_time(events.next_message_or_loss()).await, Ok(MessageOrLoss::Interrupted));
    assert_eq!(events.interruptions(), 1);
}

/// The count in `LOST` is exactly the gap between the messages around it.
async fn a_stalled_subscriber_learns_its_loss(node: &PubsubTestNode) {
    // 48 MB exceed the subscription's queue and the sockets' buffers. A stall within a longer message would end the connection.
    const MESSAGES: u64 = 12_000;
    const PIPELINE: u64 = 100;
    let (admin, padding) = (&node.secured.admin, "x".repeat(4_000));
    let (mut subscriber, mut publisher) = (node.lines(admin).await, node.redis(admin).await);
    assert_eq!(subscriber.ask("SUB flood").await, "OK");
    for first in (0..MESSAGES).step_by(PIPELINE as usize) {
        for number in first..first + PIPELINE {
            publisher
                .send(&format!("*3\r\n$7\r\nPUBLISH\r\n$5\r\nflood\r\n$4005\r\n{number:05}{padding}"))
                .await;
        }
        for _ in 0..PIPELINE {
            assert_eq!(publisher.reply().await, ":1");
        }
    }
    let (mut received, mut lost) = (0, 0);
    loop {
        let line = subscriber.line().await;
        if let Some(count) = line.strip_prefix("LOST flood ") {
            lost += count.parse::<u64>().expect("a count");
            continue;
        }
        assert!(
            line == format!("MSG flood {:05}{padding}", received + lost),
            "{line:.20} after {received} and {lost} lost"
        );
        if lost > 0 {
            return;
        }
        received += 1;
        assert!(received < MESSAGES, "the node has queued all messages");
    }
}

async fn a_member_resumes_more_than_a_page(node: &PubsubTestNode) {
    for _ in 2..=4 {
        node.secured.api(1).call("POST /v1/pubsub/topics/hr.kept", "a".repeat(140_000)).await;
    }
    let mut member = node.lines(&node.secured.admin).await;
    for _ in 0..2 {
        assert_eq!(member.ask("SUB hr.kept GROUP g AS ann FROM 2").await, "OK");
        for number in 2..=4 {
            assert!(member.line().await.starts_with(&format!("MSG hr.kept #{number} a")));
        }
    }
}
