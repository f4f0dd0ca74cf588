//! The registry and the member list when a node is frozen (SIGSTOP) and wakes up with old information.

use crate::support::{Api, ClusterExt, NodeExt, TcpServer, in_time, one_node, start_with_service};
use client::NodeId;
use serde_json::{Value, json};
use service_registry::{CheckId, CheckSubject, HealthStatus, Registry, SPACE};
use std::time::Duration;
use tests::{Cluster, Shape, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::sleep;

/// Answers every request with 200 after 900 ms, so that a node is nearly always frozen in the middle of a probe.
async fn serve_slowly(mut stream: TcpStream) -> std::io::Result<()> {
    while stream.read(&mut [0; 1024]).await? > 0 {
        sleep(Duration::from_millis(900)).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await?;
    }
    Ok(())
}

/// The registry's routes at one node.
struct RegistryApi(Api);

impl RegistryApi {
    async fn register(&self, service: &str, instance: usize, check: &Value) {
        let line = format!("PUT /v1/registry/{service}/{instance}");
        self.0.send(&line, json!({"address": "127.0.0.1", "port": 80, "ttl_ms": 0})).await.expect(204);
        self.0.send(&format!("{line}/checks/alive"), check.clone()).await.expect(204);
    }

    /// False if the instance was removed before.
    async fn pass(&self, service: &str, instance: usize) -> bool {
        let line = format!("POST /v1/registry/{service}/{instance}/checks/alive/passing");
        eventually("a report is answered", || async {
            let status = self.0.try_send(&line, "").await?.status;
            [204, 404].contains(&status).then_some(status == 204)
        })
        .await
    }
}

/// While a node is frozen and after it wakes, the cluster removes the instances that stay critical and none that has recovered,
/// and stores no timeout for an instance that answers.
#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_node_harms_no_healthy_instance() {
    const INSTANCES: usize = 9;
    let cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    let leader = cluster.leader(1).await;
    let node = |id: u64| cluster.nodes().iter().find(|node| node.id() == id).expect("one of three");
    let (api, frozen) = (RegistryApi(cluster.api(leader)), node(leader % 3 + 1));
    let client = cluster.client().await.space(SPACE);
    let registry = Registry::new(client.clone());
    let count = async |service: &str, health: HealthStatus, count: usize| {
        eventually(&format!("{count} of {service} are {health}"), || async {
            let found = registry.programs(service).await.ok()?;
            (found.iter().filter(|program| program.health == health).count() == count).then_some(())
        })
        .await;
    };
    let checkers = async |count: usize| {
        eventually("the nodes that run checks are known", || async {
            let checkers = registry.snapshot().await.ok()?.checkers;
            (checkers.len() == count && checkers.contains(&NodeId(frozen.id())) == (count == 3)).then_some(())
        })
        .await;
    };
    let probe_results = async || {
        let results = client.scan(client::Range::prefix("checks/{probed}/")).collect(INSTANCES).await;
        results.expect("the nodes answer")
    };

    let server = TcpServer::start(serve_slowly).await;
    let url = format!("http://{}/", server.address);
    for instance in 0..INSTANCES {
        api.register("probed", instance, &json!({"http": url, "interval_ms": 1_000, "timeout_ms": 4_000}))
            .await;
    }
    checkers(3).await;
    count("probed", HealthStatus::Passing, INSTANCES).await;
    let results_before = probe_results().await;

    // A new check is critical until its first report.
    let reported = json!({"ttl_ms": 600_000, "interval_ms": 1_000, "gone_after_ms": 3_000});
    for instance in 0..INSTANCES {
        api.register("recovering", instance, &reported).await;
    }
    api.register("failed", 0, &reported).await;
    frozen.signal("STOP");
    let mut recovered = 0;
    for instance in 0..INSTANCES {
        recovered += usize::from(api.pass("recovering", instance).await);
    }
    checkers(2).await;
    frozen.signal("CONT");

    checkers(3).await;
    api.register("failed", 1, &json!({"ttl_ms": 1_000, "interval_ms": 1_000, "gone_after_ms": 1})).await;
    count("failed", HealthStatus::Critical, 0).await;
    assert_eq!(registry.programs("recovering").await.expect("the nodes answer").len(), recovered);
    assert_eq!(probe_results().await, results_before);
}

/// A removal that was decided from a critical check has no effect once the check has passed, even if it is critical again.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_removal_has_no_effect() {
    let cluster = Cluster::start(one_node()).await;
    let api = RegistryApi(cluster.api(1));
    let client = cluster.client().await.space(SPACE);
    let (registry, id) =
        (Registry::new(client.clone()), CheckId::new(CheckSubject::Program("web", "0"), "alive"));
    let removal = async || {
        let state = eventually("the check is critical", || async {
            let state = registry.read_check_state(&id).await.ok()?;
            (state.current_result()?.status == HealthStatus::Critical).then_some(state)
        });
        state.await.add_preconditions(client.transaction().delete("services/{web}/0"))
    };
    api.register("web", 0, &json!({"ttl_ms": 100})).await;
    let late = removal().await;
    assert!(api.pass("web", 0).await);
    let current = removal().await;
    assert!(!late.commit().await.expect("the node answers").held);
    assert!(current.commit().await.expect("the node answers").held);
}

/// Of the heartbeats that waited in a frozen node's socket, one whose TTL has passed brings no member up and one whose TTL has
/// not does. The node still takes part in the gossip.
#[tokio::test(flavor = "multi_thread")]
async fn old_heartbeats_bring_no_member_back() {
    let (cluster, ports) = start_with_service(one_node(), "members").await;
    let address = ports.address(0);
    let node = &cluster.nodes()[0];
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
    let beat = async |id: &str, ttl_ms: u64| {
        socket
            .send_to(json!({"id": id, "ttl_ms": ttl_ms}).to_string().as_bytes(), &address)
            .await
            .expect("sent");
    };
    let is_listed = async |id: &str| node.get_json("/v1/members").await?.get(id).map(drop);
    eventually("the node gossips", || node.get_json("/v1/members/gossip")).await;
    let mut events = node.api().request("GET /v1/members/events").send().await.expect("answered");

    node.signal("STOP");
    sleep(Duration::from_millis(500)).await;
    beat("dead", 1_000).await;
    beat("seldom", 600_000).await;
    sleep(Duration::from_secs(2)).await;
    node.signal("CONT");
    eventually("the valid heartbeat counts", || is_listed("seldom")).await;
    eventually("a fresh heartbeat counts", || async {
        beat("live", 2_000).await;
        is_listed("live").await
    })
    .await;

    let mut text = String::new();
    while !text.contains("live") {
        let chunk = in_time(events.chunk()).await.expect("readable");
        text += &String::from_utf8_lossy(&chunk.expect("the stream goes on"));
    }
    assert!(text.contains("seldom") && !text.contains("dead"), "{text}");
    node.api().send("POST /v1/members/gossip/news", "").await.expect(202);
}
