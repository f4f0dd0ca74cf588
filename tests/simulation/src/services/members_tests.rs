//! Heartbeats that reach a node right after a pause.

use super::catalog;
use crate::fleet::client_host;
use client::{Client, Config};
use kvserver::Node;
use proto::FormatLevel;
use raftstore::{SimulatedClock, SimulatedDisk, SimulatedNetwork};
use serde_json::json;
use service_host::{Services, Settings};
use simulated_cluster::{ClusterConfig, NodeSetup, host, http_address};
use simulated_http::Http;
use simulated_services::{DatagramNetwork, mount_services, socket_address};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{advance, sleep};

const SERVICE: &str = "members";

/// The listener's address on the simulated network.
const ADDRESS: &str = "127.0.0.1:7400";

const TTL_MS: u64 = 6_000;

/// Starts a cluster of one node, whose gossip has no peer to send real datagrams to.
async fn start_node(network: &SimulatedNetwork, datagrams: DatagramNetwork) -> (Node, Services) {
    let config = ClusterConfig { founders: 1, shards: 4, ..ClusterConfig::default() }.node_config(1);
    let service = catalog::all_services().into_iter().find(|service| service.name() == SERVICE).unwrap();
    let enabled = vec![(service, Settings { is_enabled: true, ..Settings::listening(ADDRESS) })];
    let (link, clock) = (network.host(&host(1)), SimulatedClock::starting_at(1_000_000_000_000));
    let setup = NodeSetup::new(config, SimulatedDisk::new(), link.clone(), Arc::new(clock));
    let (hooks, services) = mount_services(&setup.config, enabled, link, datagrams, Arc::new(clock)).unwrap();
    let node = NodeSetup { hooks, ..setup }.start().await.expect("the node starts");
    let services = services.await.expect("the node has mounted its services");
    node.ready(Duration::from_secs(60)).await.expect("the cluster forms");
    node.reaches(FormatLevel::LATEST).await;
    services.start().await;
    (node, services)
}

/// A pause that ends just before a member's first heartbeat takes nothing from that member's TTL.
#[tokio::test(start_paused = true)]
async fn a_member_that_joins_after_a_pause_gets_its_whole_ttl() {
    let (network, datagrams) = (SimulatedNetwork::new(), DatagramNetwork::default());
    let _running = start_node(&network, datagrams.clone()).await;
    let config = Config { seeds: vec![http_address(1)], ..Config::default() };
    let transport = Arc::new(Http::new(network.host(&client_host(1))));
    let client =
        Client::builder().config(config).transport(transport).connect().await.unwrap().space(SERVICE);
    let address = socket_address(ADDRESS).unwrap();
    sleep(Duration::from_secs(5)).await;
    for pause_ms in [1_200, 3_000] {
        advance(Duration::from_millis(pause_ms)).await;
        sleep(Duration::from_millis(250)).await;
        datagrams.send(json!({"id": "a", "ttl_ms": TTL_MS}).to_string().as_bytes(), address, address);
        sleep(Duration::from_millis(TTL_MS)).await;
        assert!(client.get("heard/a").await.unwrap().is_some(), "gone early after a pause of {pause_ms} ms");
        sleep(Duration::from_secs(3)).await;
        assert!(
            client.get("heard/a").await.unwrap().is_none(),
            "still listed after a pause of {pause_ms} ms"
        );
    }
}
