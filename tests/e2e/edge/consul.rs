//! Consul's routes on real nodes: cases that the client libraries' own tests in `tests/clients` do not cover.

use crate::edge::consul_client::ConsulClient;
use crate::support::{ClusterExt, start_with_service, until};
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use tests::{Cluster, Shape, eventually};

/// On any node, a lock ends with its session and the session with its check; a DNS rebinding request from a browser is
/// rejected. A node that has missed a write reads it at once, and the key outlasts the death of all nodes.
#[tokio::test(flavor = "multi_thread")]
async fn locks_go_with_their_sessions() {
    let (mut cluster, ports) = start_with_service(Shape::default().with_fast_elections(), "consul").await;
    let [one, two] = [0, 1].map(|index| ConsulClient::new(&ports.address(index)));
    one.register(json!({"name": "job", "check": {"ttl": "1h", "status": "passing"}})).await;
    let id = two.session(json!({"checks": ["service:job"], "lockdelay": "0s"})).await;
    assert_eq!(one.put(&format!("kv/leader?acquire={id}"), json!("me")).await, true);

    two.put("agent/check/fail/service:job", Value::Null).await;
    until("the lock is let go of", async || two.get("kv/leader").await[0]["Session"].is_null()).await;
    assert_eq!(one.get("session/list").await, json!([]));
    one.0.send_with("GET kv/leader", &[("host", "evil.example")], "").await.expect(403);

    let leader = cluster.leader(1).await;
    let behind = leader % 3 + 1;
    let [writer, reader] = [leader, behind].map(|id| ConsulClient::new(&ports.address(id as u16 - 1)).0);
    let read = async || reader.first_answer("GET kv/leader?raw", "").await.expect(200).text();
    cluster.node(behind).signal("STOP");
    writer.first_answer("PUT kv/leader", "another").await.expect(200);
    cluster.node(behind).signal("CONT");
    assert_eq!(read().await, "another");
    cluster.kill_all().await;
    cluster.start_all().await;
    assert_eq!(read().await, "another");
}

/// One node with the Consul endpoint.
struct Agent {
    cluster: Cluster,
    consul: ConsulClient,
}

impl Agent {
    async fn start() -> Self {
        let (cluster, consul) = ConsulClient::start().await;
        // The first use of the registry's own routes creates its space.
        eventually("the registry answers", || cluster.nodes()[0].get_json("/v1/registry")).await;
        Self { cluster, consul }
    }

    /// The sum of the samples whose lines have both parts.
    async fn metric(&self, name: &str, label: &str) -> u64 {
        self.cluster.api(1).get("/metrics").await.samples(name, label).sum()
    }

    async fn reads(&self) -> u64 {
        self.metric("flotilla_shard_operations_total", r#"kind="read""#).await
    }

    /// Registers a service by the agent and by the catalog, and creates and reads a session that depends on its check.
    async fn register(&self, id: &str, padding: &str) -> String {
        let check = json!({"ttl": "1h", "status": "passing"});
        let service = json!({"name": "web", "id": id, "meta": {"padding": padding}, "check": check});
        self.consul.put("agent/service/register?replace-existing-checks", service).await;
        self.consul
            .put(
                "catalog/register",
                json!({"node": "n", "address": "a", "service": {"service": "db", "id": id}}),
            )
            .await;
        let session = json!({"name": padding, "checks": [format!("service:{id}")]});
        let session = self.consul.session(session).await;
        assert_eq!(self.consul.get(&format!("session/info/{session}")).await[0]["ID"], session);
        session
    }
}

/// A registration and a session cost as many reads beside 10 others as beside one. The others fill a page of a scan each, so that
/// a scan shows in the count. A deregistration ends only the session that depends on it.
#[tokio::test(flavor = "multi_thread")]
async fn registrations_and_sessions_cost_the_same_with_ten_times_as_many() {
    let (agent, padding) = (Agent::start().await, "x".repeat(client::PAGE_BYTES as usize / 2));
    let rounds = AtomicU64::new(0);
    let cost = async || {
        let before = agent.reads().await;
        agent.register(&format!("small-{}", rounds.fetch_add(1, Ordering::Relaxed)), "").await;
        agent.reads().await - before
    };
    let mut sessions = vec![agent.register("large-0", &padding).await];
    // Background tasks only add to a count, so the lowest one is what counts.
    let beside_one = cost().await.min(cost().await).min(cost().await);
    for number in 1..10 {
        sessions.push(agent.register(&format!("large-{number}"), &padding).await);
    }
    until("a round reads none of the nine further pages", async || cost().await < beside_one + 9).await;

    agent.consul.put("agent/service/deregister/large-0", Value::Null).await;
    let exists =
        async |session: &str| agent.consul.get(&format!("session/info/{session}")).await != json!([]);
    until("the session ends", async || !exists(&sessions[0]).await).await;
    assert!(exists(&sessions[1]).await);
}

/// Blocking queries hold no watches of their own, and all see a change.
#[tokio::test(flavor = "multi_thread")]
async fn blocking_queries_share_one_watch() {
    const QUERIES: u64 = 100;
    let agent = Agent::start().await;
    agent.consul.put("kv/leader", json!(1)).await;
    let index = agent.consul.get("kv/leader").await[0]["ModifyIndex"].as_u64().expect("an index");
    // Equal queries would share their reads. With an unknown parameter of its own, each shows in the count.
    let paths = Vec::from_iter((0..QUERIES).map(|n| format!("kv/leader?index={index}&wait=50s&client={n}")));
    let reads = agent.reads().await;
    let (answers, ()) = tokio::join!(join_all(paths.iter().map(|path| agent.consul.get(path))), async {
        until("the queries wait", async || agent.reads().await >= reads + QUERIES).await;
        let watches = agent.metric("flotilla_watchers", "").await;
        assert!(watches < QUERIES / 2, "{watches} watches");
        agent.consul.put("kv/leader", json!(2)).await;
    });
    assert!(answers.iter().all(|answer| answer[0]["ModifyIndex"].as_u64() > Some(index)));
}
