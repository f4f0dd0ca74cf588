//! The chat on real nodes: who holds a name, and what reaches a terminal.

use crate::support::{Connection, MessagingCluster, WebSocket, until_some};
use serde_json::json;

/// Enters the lobby by the line protocol; `None` if the name is refused.
async fn try_enter(nodes: &MessagingCluster, node: u16, nick: &str) -> Option<Connection> {
    let mut peer = nodes.chat(node).await;
    assert_eq!(peer.line().await, "Who are you?");
    peer.send(nick).await;
    peer.try_line().await?.starts_with("You are in lobby").then_some(peer)
}

async fn enter(nodes: &MessagingCluster, node: u16, nick: &str) -> Connection {
    until_some("the name is free", || try_enter(nodes, node, nick)).await
}

/// A resumed node acts on no stale state. A user whose name was taken meanwhile cannot post under it, is disconnected and
/// does not release it; a user whose name is still free continues; and a topic that became persistent is treated so at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_node_reads_again() {
    let mut nodes = MessagingCluster::start(3).await;
    let (mut old_ann, mut bob) = (enter(&nodes, 3, "ann").await, enter(&nodes, 3, "bob").await);
    let mut publisher = nodes.pubsub(3).await;
    assert_eq!(publisher.ask("PUB bills live").await, "OK 0");

    nodes.cluster.node(3).signal("STOP");
    nodes.keep("bills", json!({})).await;
    let mut ann = enter(&nodes, 1, "ann").await;
    old_ann.send("forged").await;
    publisher.send("PUB bills kept").await;
    nodes.cluster.node(3).signal("CONT");

    assert_eq!(publisher.line().await, "OK #1");
    old_ann.line_with("the name ann is taken").await;
    while old_ann.try_line().await.is_some() {}
    bob.send("still here").await;
    assert_eq!(ann.line().await, "lobby #1 <bob> still here");
    for node in 1..=3 {
        assert!(
            try_enter(&nodes, node, "ann").await.is_none() && try_enter(&nodes, node, "bob").await.is_none()
        );
    }
    until_some("both are listed", async || {
        let mut carl = try_enter(&nodes, 2, "carl").await?;
        carl.send("/who").await;
        carl.line_with("lobby:").await.starts_with("lobby: ann bob").then_some(())
    })
    .await;
}

/// One person may be connected at two nodes and speak at both, and the name is free once both connections have ended.
#[tokio::test(flavor = "multi_thread")]
async fn a_name_follows_its_owner() {
    let nodes = MessagingCluster::start(2).await;
    let mut sockets = Vec::new();
    for node in [1, 2] {
        let mut socket = nodes.socket(node, "/v1/chat/socket").await;
        socket.send_json(json!({"do": "hello", "nick": "ann", "secret": "s"})).await;
        socket.send_json(json!({"do": "join", "room": "lobby"})).await;
        socket.json_with("joined").await;
        sockets.push(socket);
    }
    let say = async |socket: &mut WebSocket, stamp: &str| {
        socket.send_json(json!({"do": "say", "room": "lobby", "text": "hi", "stamp": stamp})).await;
        socket.json_with("said").await["said"].clone()
    };
    assert_eq!(say(&mut sockets[0], "a").await, 1);
    assert_eq!(say(&mut sockets[1], "b").await, 2);
    assert_eq!(say(&mut sockets[0], "b").await, 0);
    sockets.pop();
    assert_eq!(say(&mut sockets[0], "c").await, 3);
    sockets.pop();
    enter(&nodes, 2, "ann").await;
}

/// No message, topic or command reaches a terminal with its control characters, and WebSockets get the exact text.
#[tokio::test(flavor = "multi_thread")]
async fn terminals_get_no_control_characters() {
    let nodes = MessagingCluster::start(1).await;
    let mut tom = enter(&nodes, 1, "tom").await;
    let mut eve = nodes.socket(1, "/v1/chat/socket").await;
    let text = "a\x1b[2K\u{9b}\x7f\nb";
    eve.send_json(json!({"do": "hello", "nick": "eve"})).await;
    eve.send_json(json!({"do": "join", "room": "lobby"})).await;
    eve.send_json(json!({"do": "topic", "room": "lobby", "text": text})).await;
    assert_eq!(eve.json_with("text").await["text"], text);
    let event = r"lobby #1 * eve has set the topic: a\x1b[2K\xc2\x9b\x7f b";
    assert_eq!(tom.line().await, event);
    assert_eq!(tom.ask("/search a").await, event);
    assert_eq!(tom.ask("/join lobby").await, r"You are in lobby: a\x1b[2K\xc2\x9b\x7f\nb");
    assert!(tom.ask("/\x1b[2K").await.ends_with(r"unknown command /\x1b[2K; see /help"));
    assert!(tom.ask("/msg \x07 hi").await.ends_with(r"\x07 is not here"));
}

/// A read mark that arrives late does not undo a later one, and none lies beyond the room's last message.
#[tokio::test(flavor = "multi_thread")]
async fn read_marks_only_advance() {
    let nodes = MessagingCluster::start(1).await;
    let mut author = nodes.socket(1, "/v1/chat/socket").await;
    author.send_json(json!({"do": "hello", "nick": "bob"})).await;
    author.send_json(json!({"do": "join", "room": "lobby"})).await;
    let mut last = 0;
    for _ in 0..2 {
        author.send_json(json!({"do": "say", "room": "lobby", "text": "hi"})).await;
        last = author.json_with("said").await["said"].as_u64().unwrap();
    }
    for (number, mark) in [(last + 100, json!(null)), (last - 1, json!(last)), (last - 1, json!(last))] {
        let mut socket = nodes.socket(1, "/v1/chat/socket").await;
        socket.send_json(json!({"do": "hello", "nick": "ann", "secret": "s"})).await;
        assert_eq!(socket.json_with("welcome").await["read"]["lobby"], mark);
        socket.send_json(json!({"do": "read", "room": "lobby", "number": number})).await;
        socket.json_with("ok").await;
    }
}
