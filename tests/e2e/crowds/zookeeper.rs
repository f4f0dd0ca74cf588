//! Listings and watches of ZooKeeper sessions that resume together.

use super::driver::{CrowdCluster, SHIPPED_LIMIT_BYTES, TargetNode, connect_all, connect_idle_clients};
use super::payload::{SMALL_ITEM_BYTES, SMALL_ITEMS, filler};
use crate::support::zookeeper::{
    SESSION_TIMEOUT_MS, ZooKeeperConnection, auth, children, create, multi, new_session,
};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Interval, interval};
use zookeeper_wire::create_mode::PERSISTENT;
use zookeeper_wire::{Reply, Request, Response, ZooKeeperClient};

const PING_INTERVAL: Duration = Duration::from_millis(SESSION_TIMEOUT_MS as u64 / 3);

/// The mode of `addWatch`.
const PERSISTENT_RECURSIVE: i32 = 1;

/// Creates `/q`, and returns names for its children.
async fn start(target: TargetNode) -> (CrowdCluster, Vec<String>) {
    let nodes = CrowdCluster::start(target, Some("zookeeper")).await;
    ZooKeeperConnection::open(&nodes.address).await.succeed(create("/q", "", PERSISTENT)).await;
    (nodes, (0..SMALL_ITEMS).map(|item| format!("{item:03}{}", filler(SMALL_ITEM_BYTES))).collect())
}

async fn create_children(nodes: &CrowdCluster, names: &[String]) {
    let creations = names.iter().map(|name| create(&format!("/q/{name}"), "", PERSISTENT));
    ZooKeeperConnection::open(&nodes.address).await.succeed(multi(creations.collect())).await;
}

/// Opens all sessions, drops their connections, and resumes them. Each connection begins with `request`.
async fn resume_sessions(nodes: &CrowdCluster, request: Request) -> Vec<ZooKeeperConnection> {
    let open = async |session| {
        let mut client = ZooKeeperConnection::try_connect(&nodes.address, &session).await.expect("a session");
        client.succeed(request.clone()).await;
        client
    };
    let clients = connect_all(async |_| open(new_session(SESSION_TIMEOUT_MS)).await).await;
    let sessions = Vec::from_iter(clients.into_iter().map(|client| client.resumption(0)));
    connect_all(async |client| open(sessions[client].clone()).await).await
}

/// The next reply, or `None` for an event. Pings while it waits, as stock clients do.
async fn receive_pinging(client: &mut ZooKeeperConnection, pings: &mut Interval) -> Option<Reply> {
    loop {
        tokio::select! {
            _ = pings.tick() => client.send(&Request::Ping {}),
            reply = client.receive_any() => return reply.expect("the connection is open"),
        }
    }
}

async fn list_at(target: TargetNode) {
    let (nodes, names) = start(target).await;
    create_children(&nodes, &names).await;
    let list = async |mut client: ZooKeeperConnection| {
        client.send(&children("/q", true));
        let reply =
            receive_pinging(&mut client, &mut interval(PING_INTERVAL)).await.expect("no child changes");
        assert!(matches!(reply.result.expect("a listing"), Response::Children(listed, _) if listed == names));
    };
    nodes.serve("getChildren", resume_sessions(&nodes, Request::Ping {}).await, list).await;
}

/// Every session gets all children of a znode.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_children() {
    list_at(TargetNode::Single).await;
}

/// Every session at a follower gets all children of a znode.
#[tokio::test(flavor = "multi_thread")]
async fn all_list_children_at_a_follower() {
    list_at(TargetNode::Follower).await;
}

/// A node with 1 GiB serves 3,000 sessions with TLS, and a watch in each.
#[tokio::test(flavor = "multi_thread")]
async fn all_of_3000_sessions_watch() {
    let nodes =
        CrowdCluster::start_with_limit(TargetNode::Secure, Some("zookeeper"), SHIPPED_LIMIT_BYTES).await;
    let login = auth("token", nodes.connector.token.as_deref().expect("the node requires tokens"));
    let write = async |path: &str| {
        let mut writer = ZooKeeperConnection::open(&nodes.address).await;
        writer.succeed(login.clone()).await;
        writer.succeed(create(path, "", PERSISTENT)).await;
    };
    write("/q").await;
    let watchers = connect_idle_clients(async |_| {
        let (socket, session) = (nodes.connector.open(&nodes.address).await, new_session(SESSION_TIMEOUT_MS));
        let mut client = ZooKeeperClient::connect(socket, &session).await.expect("a session");
        for request in [login.clone(), children("/q", true)] {
            client.call(&request).await.expect("the connection is open").result.expect("it succeeds");
        }
        // A task keeps the session alive while the others connect.
        Some(common::task::spawn(async move {
            let mut pings = interval(PING_INTERVAL);
            while client.events.is_empty() {
                tokio::select! {
                    _ = pings.tick() => client.send(&Request::Ping {}),
                    reply = client.receive_any() => drop(reply.expect("the connection is open")),
                }
            }
        }))
    })
    .await;
    write("/q/news").await;
    let watchers = watchers.into_iter().flatten().collect();
    nodes
        .serve("event", watchers, async |watcher: JoinHandle<()>| watcher.await.expect("it gets the event"))
        .await;
}

/// Every recursive watch gets all events of a large transaction, in order.
#[tokio::test(flavor = "multi_thread")]
async fn all_watch_a_subtree_at_a_follower() {
    let (nodes, names) = start(TargetNode::Follower).await;
    let watchers =
        resume_sessions(&nodes, Request::AddWatch { path: "/q".into(), mode: PERSISTENT_RECURSIVE }).await;
    let watch = async |mut client: ZooKeeperConnection| {
        let (mut pings, mut received) = (interval(PING_INTERVAL), 0);
        while received < names.len() {
            receive_pinging(&mut client, &mut pings).await;
            if let Some(event) = client.events.pop() {
                let is_next = event.path.strip_prefix("/q/") == Some(names[received].as_str());
                assert!(is_next, "event {received} is for {:.10}", event.path);
                received += 1;
            }
        }
    };
    tokio::join!(nodes.serve("watch", watchers, watch), create_children(&nodes, &names));
}
