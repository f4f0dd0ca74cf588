//! Consul's routes on real nodes: cases that the client libraries' own tests in `tests/clients` do not cover.

use futures_util::future::join_all;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use tests::{Cluster, Ports, Shape, eventually, http};

/// On any node, a lock ends with its session and the session with its check; a DNS rebinding request from a browser is
/// rejected.
#[tokio::test(flavor = "multi_thread")]
async fn locks_go_with_their_sessions() {
    let ports = Ports::take(4);
    let mut cluster = Cluster::start(Shape::default().with_fast_elections()).await;
    for id in 1..=2 {
        crate::host::listeners::open(&mut cluster, id, "consul", &ports.address(id as u16)).await;
    }
    let url = |node: u16, path: &str| format!("http://{}/v1/{path}", ports.address(node));
    let put = async |node: u16, path: &str, body: Value| {
        let answer = http().put(url(node, path)).body(body.to_string()).send().await.expect("answered");
        assert!(answer.status().is_success(), "{path}: {}", answer.text().await.expect("a reason"));
        answer.text().await.expect("text")
    };
    put(1, "agent/service/register", json!({"name": "job", "check": {"ttl": "1h", "status": "passing"}}))
        .await;
    let session = json!({"checks": ["service:job"], "lockdelay": "0s"});
    let session: Value = serde_json::from_str(&put(2, "session/create", session).await).expect("JSON");
    let id = session["ID"].as_str().expect("an id");
    assert_eq!(put(1, &format!("kv/leader?acquire={id}"), json!("me")).await, "true");
    put(2, "agent/check/fail/service:job", json!(null)).await;
    eventually("the lock is let go of", || async {
        let found = http().get(url(2, "kv/leader")).send().await.ok()?.bytes().await.ok()?;
        let found: Value = serde_json::from_slice(&found).ok()?;
        found[0]["Session"].is_null().then_some(())
    })
    .await;
    let sessions = http().get(url(1, "session/list")).send().await.expect("answered");
    assert_eq!(sessions.text().await.expect("text"), "[]");

    let response =
        http().get(url(1, "kv/leader")).header("host", "evil.example").send().await.expect("answered");
    let status = response.status();
    assert_eq!(status, 403, "{}", response.text().await.expect("a reason"));
}

/// One node with the Consul endpoint.
struct Agent {
    cluster: Cluster,
    address: String,
}

impl Agent {
    async fn start() -> Self {
        let address = Ports::take(1).address(0);
        let mut cluster = Cluster::start(Shape { nodes: 1, ..Shape::default() }).await;
        crate::host::listeners::open(&mut cluster, 1, "consul", &address).await;
        // The first use of the registry's own routes creates its space.
        eventually("the registry answers", || cluster.nodes()[0].get_json("/v1/registry")).await;
        Self { cluster, address }
    }

    async fn call(&self, method: reqwest::Method, path: &str, body: &Value) -> Value {
        let request = http().request(method, format!("http://{}/v1/{path}", self.address));
        let answer = request.body(body.to_string()).send().await.expect("answered");
        assert!(answer.status().is_success(), "{path}: {}", answer.text().await.expect("a reason"));
        serde_json::from_slice(&answer.bytes().await.expect("a body")).unwrap_or_default()
    }

    async fn put(&self, path: &str, body: Value) -> Value {
        self.call(reqwest::Method::PUT, path, &body).await
    }

    async fn get(&self, path: &str) -> Value {
        self.call(reqwest::Method::GET, path, &Value::Null).await
    }

    /// The sum of the samples whose lines have both parts.
    async fn metric(&self, name: &str, label: &str) -> u64 {
        let url = format!("http://{}/metrics", self.cluster.nodes()[0].http());
        let text = http().get(url).send().await.expect("answered").text().await.expect("text");
        let samples = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
        samples
            .map(|line| line.rsplit(' ').next().and_then(|value| value.parse::<u64>().ok()).expect("a count"))
            .sum()
    }

    async fn reads(&self) -> u64 {
        self.metric("flotilla_shard_operations_total", r#"kind="read""#).await
    }

    /// Registers a service by the agent and by the catalog, and creates and reads a session that depends on its check.
    async fn register(&self, id: &str, padding: &str) -> String {
        let check = json!({"ttl": "1h", "status": "passing"});
        let service = json!({"name": "web", "id": id, "meta": {"padding": padding}, "check": check});
        self.put("agent/service/register?replace-existing-checks", service).await;
        self.put(
            "catalog/register",
            json!({"node": "n", "address": "a", "service": {"service": "db", "id": id}}),
        )
        .await;
        let session = json!({"name": padding, "checks": [format!("service:{id}")]});
        let session = self.put("session/create", session).await["ID"].as_str().expect("an id").to_owned();
        assert_eq!(self.get(&format!("session/info/{session}")).await[0]["ID"], session);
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
    eventually("a round reads none of the nine further pages", || async {
        (cost().await < beside_one + 9).then_some(())
    })
    .await;

    agent.put("agent/service/deregister/large-0", Value::Null).await;
    let exists = async |session: &str| agent.get(&format!("session/info/{session}")).await != json!([]);
    eventually("the session ends", || async { (!exists(&sessions[0]).await).then_some(()) }).await;
    assert!(exists(&sessions[1]).await);
}

/// Blocking queries hold no watches of their own, and all see a change.
#[tokio::test(flavor = "multi_thread")]
async fn blocking_queries_share_one_watch() {
    const QUERIES: u64 = 100;
    let agent = Agent::start().await;
    agent.put("kv/leader", json!(1)).await;
    let index = agent.get("kv/leader").await[0]["ModifyIndex"].as_u64().expect("an index");
    let (path, reads) = (format!("kv/leader?index={index}&wait=50s"), agent.reads().await);
    let (answers, ()) = tokio::join!(join_all((0..QUERIES).map(|_| agent.get(&path))), async {
        eventually("the queries wait", || async { (agent.reads().await >= reads + QUERIES).then_some(()) })
            .await;
        let watches = agent.metric("flotilla_watchers", "").await;
        assert!(watches < QUERIES / 2, "{watches} watches");
        agent.put("kv/leader", json!(2)).await;
    });
    assert!(answers.iter().all(|answer| answer[0]["ModifyIndex"].as_u64() > Some(index)));
}
