//! What etcd's alerts and tools see.

use super::cluster::EtcdCluster;
use super::gateway::list;
use crate::support::{Api, until};
use serde_json::json;
use tests::TEST_TIMEOUT;

/// Every series in the manual's table of alerts exists, and they follow calls and the loss of the leader.
#[tokio::test(flavor = "multi_thread")]
async fn alerts_have_their_series() {
    let mut etcd = EtcdCluster::start_three(1).await;
    let [leader, follower, _] = etcd.roles().await;
    let (node, port) = (etcd.node(follower), Api::new(&etcd.node(follower).address));
    let value =
        async |prefix: &str, label: &str| port.get("/metrics").await.samples(prefix, label).sum::<u64>();
    node.retry("kv/put", json!({"key": "k"})).await;
    node.refusal("kv/put", json!({})).await;
    assert_eq!(
        value("grpc_server_handled_total", r#"grpc_code="InvalidArgument",grpc_method="Put""#).await,
        1
    );
    until("it has probed its peers, and has a leader", async || {
        value("etcd_network_peer_round_trip_time_seconds_count", "To=").await > 0
            && value("etcd_server_has_leader", "").await == 1
    })
    .await;
    let page = port.get("/metrics").await.text();
    let manual =
        std::fs::read_to_string("../docs/use/etcd/monitoring.md").expect("a test runs in its package");
    let cells =
        manual.lines().filter(|line| line.starts_with("| `etcd")).filter_map(|row| row.split('|').nth(2));
    let names = Vec::from_iter(cells.flat_map(|cell| cell.split('`')).filter(|word| word.contains('_')));
    assert!(names.len() > 10, "{names:?}");
    for name in names {
        assert!(page.contains(&format!("\n{name}")), "{name} is missing: {page}");
    }

    let peer = format!("To=\"n{leader}\"");
    let counts = async || {
        [
            value("etcd_server_leader_changes_seen_total", "").await,
            value("etcd_network_peer_sent_failures_total", &peer).await,
        ]
    };
    let before = counts().await;
    etcd.cluster.node(leader).kill().await;
    until("the election and the failed probes are counted", async || {
        counts().await.into_iter().zip(before).all(|(count, before)| count > before)
    })
    .await;
}

/// A full node reports its own alarm. A node with room reports the others' once they stop the writes.
#[tokio::test(flavor = "multi_thread")]
async fn full_nodes_raise_the_alarm() {
    let mut etcd = EtcdCluster::start_three(1).await;
    for (full, alarms_at_third) in [(1, 0), (2, 2)] {
        let process = etcd.cluster.node(full);
        process.kill().await;
        process.set("memory_bytes_max=4194304");
        etcd.start_all().await;
        for (id, count) in [(full, full as usize), (3, alarms_at_third)] {
            let (node, reason) = (etcd.node(id), if count > 0 { "ALARM NOSPACE" } else { "" });
            until(&format!("n{id} reports {count} alarms"), async || {
                list(&node.retry("maintenance/alarm", json!({})).await["alarms"]).len() == count
                    && list(&node.retry("maintenance/status", json!({})).await["errors"]).len() == count
                    && Api::new(&node.address).send("GET /health", "").await.json()["reason"] == reason
            })
            .await;
        }
        until("writes agree with the alarms", async || {
            match etcd.node(3).try_call("kv/put", json!({"key": "k"}), TEST_TIMEOUT).await {
                Ok(_) => alarms_at_third == 0,
                Err(error) => alarms_at_third > 0 && error["code"] == 8,
            }
        })
        .await;
    }
}
