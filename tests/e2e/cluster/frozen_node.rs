//! The registry and the member list when a node is frozen (SIGSTOP) and wakes up with old information.

use client::{Client, NodeId};
use serde_json::{Value, json};
use service_registry::{CheckId, CheckSubject, HealthStatus, Registry, SPACE};
use std::time::Duration;
use tests::{Cluster, Ports, Shape, TEST_TIMEOUT, eventually, http};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use tokio::time::{sleep, timeout};

/// Answers every request with 200 after 900 ms, so that a node is nearly always frozen in the middle of a probe.
async fn serve_slowly(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut request = [0; 1024];
            while stream.read(&mut request).await? > 0 {
                sleep(Duration::from_millis(900)).await;
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await?;
            }
            Ok::<(), std::io::Error>(())
        });
    }
}

/// The registry's routes at one node.
struct RegistryApi(String);

impl RegistryApi {
    async fn register(&self, service: &str, instance: usize, check: &Value) {
        let url = format!("{}/{service}/{instance}", self.0);
        let registration = json!({"address": "127.0.0.1", "port": 80, "ttl_ms": 0});
        for (url, body) in [(url.clone(), &registration), (format!("{url}/checks/alive"), check)] {
            let answer = http().put(url).body(body.to_string()).send().await.expect("answered");
            assert_eq!(answer.status(), 204);
        }
    }

    /// False if the instance was removed before.
    async fn pass(&self, service: &str, instance: usize) -> bool {
        let url = format!("{}/{service}/{instance}/checks/alive/passing", self.0);
        eventually("a report is answered", || async {
            let status = http().post(&url).send().await.ok()?.status().as_u16();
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
    let (api, frozen) =
        (RegistryApi(format!("http://{}/v1/registry", node(leader).http())), node(leader % 3 + 1));
    let client = Client::connect(cluster.seeds()).await.expect("the nodes are ready").space(SPACE);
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

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}/", listener.local_addr().expect("it has one"));
    tokio::spawn(serve_slowly(listener));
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
    let cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    let api = RegistryApi(format!("http://{}/v1/registry", cluster.nodes()[0].http()));
    let client = Client::connect(cluster.seeds()).await.expect("the node is ready").space(SPACE);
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
    let address = Ports::take(1).address(0);
    let mut cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
    crate::host::listeners::open(&mut cluster, 1, "members", &address).await;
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
    let url = format!("http://{}/v1/members", node.http());
    let mut events = http().get(format!("{url}/events")).send().await.expect("answered");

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
        let chunk = timeout(TEST_TIMEOUT, events.chunk()).await.expect("in time").expect("readable");
        text += &String::from_utf8_lossy(&chunk.expect("the stream goes on"));
    }
    assert!(text.contains("seldom") && !text.contains("dead"), "{text}");
    assert_eq!(http().post(format!("{url}/gossip/news")).send().await.expect("answered").status(), 202);
}
