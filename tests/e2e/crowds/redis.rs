//! Redis collections and channels.

use super::driver::{CrowdCluster, TargetNode, open_lines, reconnect_all};
use super::payload::{ITEM_BYTES, ITEMS, filler};
use crate::support::RedisConnection;

/// Sends `command big ITEM` for each item.
async fn write_items(nodes: &CrowdCluster, command: &str) {
    let mut writer = RedisConnection::open(&nodes.address).await;
    let words = [command, "big", &filler(ITEM_BYTES)].map(|word| format!("\r\n${}\r\n{word}", word.len()));
    for _ in 0..ITEMS {
        writer.integer(&format!("*3{}", words.concat())).await;
    }
}

/// Each connection begins with `command`.
async fn reconnect(nodes: &CrowdCluster, command: &str, reply: &str) -> Vec<RedisConnection> {
    reconnect_all(async |_| {
        let mut client = RedisConnection(open_lines(&nodes.address).await);
        assert_eq!(client.call(command).await, reply);
        client
    })
    .await
}

/// Every client gets all elements of a list.
#[tokio::test(flavor = "multi_thread")]
async fn all_read_a_list() {
    let nodes = CrowdCluster::start(TargetNode::Single, Some("redis")).await;
    write_items(&nodes, "RPUSH").await;
    let expected = [filler(ITEM_BYTES).as_str(); ITEMS].join(" ");
    let read = async |mut client: RedisConnection| {
        let reply = client.call("LRANGE big 0 -1").await;
        assert!(reply == expected, "{reply:.200}");
    };
    nodes.serve("LRANGE", reconnect(&nodes, "PING", "+PONG").await, read).await;
}

/// Every subscriber gets all messages of a channel.
#[tokio::test(flavor = "multi_thread")]
async fn all_subscribe_to_a_channel() {
    let nodes = CrowdCluster::start(TargetNode::Single, Some("redis")).await;
    let subscribers = reconnect(&nodes, "SUBSCRIBE big", "subscribe big :1").await;
    let expected = format!("message big {}", filler(ITEM_BYTES));
    let read = async |mut client: RedisConnection| {
        for _ in 0..ITEMS {
            let message = client.reply().await;
            assert!(message == expected, "{message:.200}");
        }
    };
    tokio::join!(nodes.serve("SUBSCRIBE", subscribers, read), write_items(&nodes, "PUBLISH"));
}
