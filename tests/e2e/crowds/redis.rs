//! Redis collections and channels.

use super::connector::{CrowdSocket, wait_for_reply};
use super::driver::{CrowdCluster, TargetNode, reconnect_all};
use super::payload::{ITEM_BYTES, ITEMS, filler};
use crate::support::RedisConnection;

async fn connect(nodes: &CrowdCluster) -> RedisConnection<CrowdSocket> {
    let mut client = RedisConnection(nodes.connector.open_lines(&nodes.address).await);
    if let Some(token) = &nodes.connector.token {
        assert_eq!(client.call(&format!("AUTH {token}")).await, "+OK");
    }
    client
}

/// Sends `command big ITEM` for each item.
async fn write_items(nodes: &CrowdCluster, command: &str) {
    let mut writer = connect(nodes).await;
    let words = [command, "big", &filler(ITEM_BYTES)].map(|word| format!("\r\n${}\r\n{word}", word.len()));
    for _ in 0..ITEMS {
        writer.integer(&format!("*3{}", words.concat())).await;
    }
}

/// Each connection begins with `command`.
async fn reconnect(nodes: &CrowdCluster, command: &str, reply: &str) -> Vec<RedisConnection<CrowdSocket>> {
    reconnect_all(async |_| {
        let mut client = connect(nodes).await;
        assert_eq!(client.call(command).await, reply);
        client
    })
    .await
}

async fn read_list_at(target: TargetNode) {
    let nodes = CrowdCluster::start(target, Some("redis")).await;
    write_items(&nodes, "RPUSH").await;
    let expected = [filler(ITEM_BYTES).as_str(); ITEMS].join(" ");
    let read = async |mut client: RedisConnection<CrowdSocket>| {
        client.send("LRANGE big 0 -1").await;
        wait_for_reply(&mut client.0).await;
        let reply = client.reply().await;
        assert!(reply == expected, "{reply:.200}");
    };
    nodes.serve("LRANGE", reconnect(&nodes, "PING", "+PONG").await, read).await;
}

/// Every client gets all elements of a list.
#[tokio::test(flavor = "multi_thread")]
async fn all_read_a_list() {
    read_list_at(TargetNode::Single).await;
}

/// The same with TLS and tokens.
#[tokio::test(flavor = "multi_thread")]
async fn all_read_a_list_with_tls() {
    read_list_at(TargetNode::Secure).await;
}

async fn subscribe_at(target: TargetNode) {
    let nodes = CrowdCluster::start(target, Some("redis")).await;
    let subscribers = reconnect(&nodes, "SUBSCRIBE big", "subscribe big :1").await;
    let expected = format!("message big {}", filler(ITEM_BYTES));
    let read = async |mut client: RedisConnection<CrowdSocket>| {
        for _ in 0..ITEMS {
            wait_for_reply(&mut client.0).await;
            let message = client.reply().await;
            assert!(message == expected, "{message:.200}");
        }
    };
    tokio::join!(nodes.serve("SUBSCRIBE", subscribers, read), write_items(&nodes, "PUBLISH"));
}

/// Every subscriber gets all messages of a channel.
#[tokio::test(flavor = "multi_thread")]
async fn all_subscribe_to_a_channel() {
    subscribe_at(TargetNode::Single).await;
}

/// The same with TLS and tokens.
#[tokio::test(flavor = "multi_thread")]
async fn all_subscribe_to_a_channel_with_tls() {
    subscribe_at(TargetNode::Secure).await;
}
