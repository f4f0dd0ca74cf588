//! Consul's agent, catalog and health routes with callers on several machines, for which loopback addresses stand.

use crate::edge::consul_client::ConsulClient;
use crate::support::{ClusterExt, listen, until};
use serde_json::{Map, Value, json};
use service_registry::{Check, CheckResult, CheckSubject, Registration, Registry, SPACE};
use std::net::Ipv4Addr;
use tests::{Cluster, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

impl ConsulClient {
    /// The sorted addresses of the instances that pass.
    async fn passing(&self, service: &str) -> Vec<String> {
        let entries = self.get(&format!("health/service/{service}?passing")).await;
        let address = |entry: &Value| entry["Service"]["Address"].as_str().expect("an address").to_owned();
        let mut addresses: Vec<String> = entries.as_array().expect("a list").iter().map(address).collect();
        addresses.sort();
        addresses
    }
}

/// The agent keeps the entries of its callers apart, keeps state across registrations, and accepts Consul's IDs and fields.
#[tokio::test(flavor = "multi_thread")]
async fn the_agent_behaves_as_consuls_agents_do() {
    let (cluster, local) = ConsulClient::start().await;
    let [two, three] =
        [2, 3].map(|number| ConsulClient(local.0.clone().with_source(Ipv4Addr::new(127, 0, 0, number))));
    node_checks_affect_only_their_machine(&cluster, &two, &three).await;
    machines_may_use_the_same_id(&two, &three).await;
    equal_ids_remove_no_entry_of_the_registry(&cluster, &two).await;
    registering_again_keeps_the_status(&local).await;
    any_id_is_accepted(&local).await;
    catalog_checks_are_stored_and_not_run(&local).await;
    refused_requests_write_nothing(&local).await;
    thresholds_delay_a_change_of_status(&local).await;
}

async fn node_checks_affect_only_their_machine(cluster: &Cluster, two: &ConsulClient, three: &ConsulClient) {
    for machine in [two, three] {
        machine.put("agent/check/register", json!({"Name": "disk", "TTL": "1h", "Status": "passing"})).await;
    }
    two.register(json!({"Name": "shop", "ID": "shop-2", "Port": 80})).await;
    two.register(json!({"Name": "shop", "ID": "shop-9", "Address": "10.0.0.9", "Port": 80})).await;
    three.register(json!({"Name": "shop", "ID": "shop-3", "Port": 80})).await;
    let mut sessions = Vec::new();
    for machine in [two, three] {
        sessions.push(format!("session/info/{}", machine.session(json!({"NodeChecks": ["disk"]})).await));
    }

    two.put("agent/check/fail/disk", Value::Null).await;
    assert_eq!(three.passing("shop").await, ["10.0.0.9", "127.0.0.3"]);
    let native = cluster.nodes()[0].get_json("/v1/registry/shop/shop-2").await.expect("answered");
    assert_eq!(native["health"], "critical");
    until("the session ends", async || two.get(&sessions[0]).await == json!([])).await;
    assert_ne!(two.get(&sessions[1]).await, json!([]));

    two.put("agent/check/pass/disk", Value::Null).await;
    three.put("agent/maintenance?enable=true", Value::Null).await;
    two.put("agent/maintenance?enable=false", Value::Null).await;
    assert_eq!(two.passing("shop").await, ["10.0.0.9", "127.0.0.2"]);
    let health = three.0.get("agent/health/service/id/shop-3?format=text").await.status_and_text();
    assert_eq!(health, (503, "maintenance".to_owned()));
    three.put("agent/maintenance?enable=false", Value::Null).await;
    assert_eq!(two.passing("shop").await.len(), 3);
}

async fn machines_may_use_the_same_id(two: &ConsulClient, three: &ConsulClient) {
    for machine in [two, three, two, three] {
        machine.register(json!({"Name": "web", "Port": 80, "Check": {"TTL": "1h"}})).await;
    }
    three.put("agent/check/pass/service:web", Value::Null).await;
    assert_eq!(two.passing("web").await, ["127.0.0.3"]);
    two.put("agent/check/pass/service:web", Value::Null).await;
    let nodes = two.get("catalog/service/web").await;
    assert_eq!([&nodes[0]["Node"], &nodes[1]["Node"]], ["flotilla", "flotilla@127.0.0.3"]);
    assert_eq!(three.get("agent/services").await["web"]["Address"], "127.0.0.3");

    three.put("agent/service/deregister/web", Value::Null).await;
    assert_eq!(three.try_put("agent/service/deregister/web", Value::Null).await.status, 404);
    assert_eq!(two.passing("web").await, ["127.0.0.2"]);
}

async fn equal_ids_remove_no_entry_of_the_registry(cluster: &Cluster, two: &ConsulClient) {
    let client = cluster.client().await;
    let registry = Registry::new(client.space(SPACE));
    let registration: Registration =
        serde_json::from_value(json!({"address": "127.0.0.2", "port": 80, "ttl_ms": 0})).expect("valid");
    let owner = registry.clone().with_owner("a").expect("a short name");
    owner.register("owned", "1", &registration).await.expect("registered");
    registry.register("plain", "1", &registration).await.expect("registered");
    let (subject, check) =
        (CheckSubject::Program("plain", "1"), Check { ttl_ms: Some(1), ..Check::default() });
    registry.check(subject, "alive", &check, CheckResult::default(), Map::new()).await.expect("set");

    // The agent looks for equal IDs in its copy of the registry, which has them once it notices a rename.
    until("the old name is gone", async || {
        for name in ["before", "after"] {
            two.register(json!({"Name": name, "ID": "1", "Check": {"CheckID": "alive", "TTL": "1h"}})).await;
        }
        two.get("catalog/service/before").await == json!([])
    })
    .await;
    assert_eq!(two.get("agent/services").await["1"]["Service"], "after");
    assert_eq!(two.try_put("agent/service/register", json!({"Name": "owned", "ID": "1"})).await.status, 409);
    assert_eq!(registry.instances("owned").await.expect("listed").len(), 1);
    assert_eq!(two.get("health/checks/plain").await[0]["CheckID"], "alive");
}

async fn registering_again_keeps_the_status(local: &ConsulClient) {
    let service = |check: Value| json!({"Name": "api", "Check": check});
    local.register(service(json!({"TTL": "1h", "Status": "passing"}))).await;
    for status in ["passing", "critical"] {
        let check = json!({"Name": "extra", "ServiceID": "api", "TTL": "1h", "Status": status});
        local.put("agent/check/register", check).await;
    }
    local.register(service(json!({"TTL": "2h", "Status": "critical"}))).await;
    assert_eq!(local.passing("api").await.len(), 1);
    assert_eq!(local.get("health/checks/api").await[0]["CheckID"], "extra");

    local.put("agent/service/register?replace-existing-checks=true", service(json!({"TTL": "1h"}))).await;
    let checks = local.get("health/checks/api").await;
    assert_eq!((&checks[0]["CheckID"], &checks[0]["Status"]), (&json!("service:api"), &json!("passing")));
}

async fn any_id_is_accepted(local: &ConsulClient) {
    let long = "x".repeat(1_300);
    for (name, path) in [("a/b: ü", "a/b:%20%C3%BC"), ("{a}/b", "%7Ba%7D%2Fb"), (&long, &long)] {
        local.register(json!({"Name": name, "Address": "[fd00::1]", "Check": {"TTL": "1h"}})).await;
        local.put(&format!("agent/check/pass/service:{path}"), Value::Null).await;
        assert_eq!(local.passing(path).await, ["fd00::1"]);
        assert_eq!(local.get(&format!("agent/service/{path}")).await["ID"], name);
        local.put(&format!("agent/service/deregister/{path}"), Value::Null).await;
        assert_eq!(local.get(&format!("catalog/service/{path}")).await, json!([]));
    }
    eventually("case does not matter", || async { local.passing("API").await.pop() }).await;
}

async fn catalog_checks_are_stored_and_not_run(local: &ConsulClient) {
    let register = async |node: &str, address: &str, status: &str| {
        let check = json!({"Name": "up", "Status": status, "Definition": {"TCP": "127.0.0.1:1"}});
        let body = json!({"Node": node, "Address": address, "Service": {"Service": "db"}, "Check": check});
        local.put("catalog/register", body).await;
    };
    register("rack/1", "10.0.1.1", "passing").await;
    register("rack/2", "10.0.1.2", "passing").await;
    register("rack/1", "10.0.1.1", "critical").await;
    assert_eq!(local.passing("db").await, ["10.0.1.2"]);
    assert_eq!(local.get("health/node/RACK/2").await[0]["Definition"], json!({"TCP": "127.0.0.1:1"}));
    assert_eq!(local.get("catalog/service/db?near=rack/2").await[0]["Address"], "10.0.1.2");
}

async fn refused_requests_write_nothing(local: &ConsulClient) {
    for (path, body, word) in [
        ("agent/service/register", json!({"Name": "bad", "Prot": 80}), "Prot"),
        ("agent/service/register", json!({"Name": "bad", "Check": {"TCP": "no-port"}}), "tcp"),
        (
            "catalog/register",
            json!({"Node": "bad", "Address": "a", "Check": {"Name": "a", "UDP": "a:1"}}),
            "UDP",
        ),
        ("catalog/deregister", json!({"Node": "flotilla"}), "ServiceID"),
    ] {
        let (status, text) = local.try_put(path, body).await.status_and_text();
        assert!(status == 400 && text.contains(word), "{status} {text}");
    }
    assert_eq!(local.get("catalog/service/bad").await, json!([]));
    assert_eq!(local.get("catalog/node/bad").await, Value::Null);
}

/// The test answers each probe itself, so the result of one is stored by the time the next arrives.
async fn thresholds_delay_a_change_of_status(local: &ConsulClient) {
    let (listener, address) = listen().await;
    let check = json!({
        "HTTP": format!("http://{address}/"), "Interval": "1s",
        "Timeout": "10m", "Status": "passing", "FailuresBeforeCritical": 1_000, "FailuresBeforeWarning": 2,
    });
    local.register(json!({"Name": "flaky", "Check": check})).await;
    let status = async || local.get("health/checks/flaky").await[0]["Status"].clone();
    let fail_next_probe = async || {
        let (mut stream, _) = listener.accept().await.expect("a probe");
        let before = status().await;
        // A runner that restarts has dropped its probe, and counts from zero.
        if stream.read(&mut [0; 1024]).await.is_ok() {
            stream.write_all(b"HTTP/1.1 500 Failed\r\ncontent-length: 0\r\n\r\n").await.ok()?;
        }
        Some(before)
    };
    for _ in 0..2 {
        assert!(fail_next_probe().await.is_none_or(|before| before == "passing"));
    }
    eventually("the check is a warning", || async {
        fail_next_probe().await.filter(|before| before == "warning")
    })
    .await;
    assert_eq!(local.try_put("agent/check/pass/service:flaky", Value::Null).await.status, 500);
}
