//! The metrics page of a complete node.

use crate::http_client::NodeHttpClient;
use kvserver::{Node, NodeConfig};
use proto::NodeId;
use raftstore::{RaftMemberAddresses, SimulatedDisk, SimulatedNetwork, SystemClock};
use std::sync::Arc;
use std::time::Duration;

/// Every histogram of a complete node has a `+Inf` bucket, a sum and a count for each label set.
#[tokio::test]
async fn histograms() {
    let address = RaftMemberAddresses { peer: "n1:1".into(), http: "n1:2".into() };
    let config = NodeConfig {
        http_listen: "127.0.0.1:0".into(),
        shards: 16,
        ..NodeConfig::founder("test", NodeId(1), [(NodeId(1), address)].into())
    };
    let (disk, network) = (Arc::new(SimulatedDisk::new()), SimulatedNetwork::new().host("n1"));
    let node = Node::start_on(config, disk, network, Arc::new(SystemClock)).await.unwrap();
    node.ready(Duration::from_secs(30)).await.unwrap();
    let answer = NodeHttpClient::new(node.http_address()).get("/metrics").await;
    let page = answer.text();
    let named = |line: &str| -> Option<String> {
        Some(line.strip_prefix("# TYPE ")?.strip_suffix(" histogram")?.to_owned())
    };
    let names: Vec<String> = page.lines().filter_map(named).collect();
    assert!(names.len() >= 2, "{page}");
    for name in names {
        let samples = |suffix: &str, part: &str| -> Vec<&str> {
            let of = format!("{name}{suffix}");
            let is = |line: &&str| {
                line.strip_prefix(&of).is_some_and(|rest| rest.starts_with(['{', ' '])) && line.contains(part)
            };
            page.lines().filter(is).map(|line| line.rsplit(' ').next().unwrap()).collect()
        };
        let (all, counts) = (samples("_bucket", r#"le="+Inf""#), samples("_count", ""));
        assert_eq!(all, counts, "{name}");
        assert!(!counts.is_empty(), "{name}");
        assert_eq!(samples("_sum", "").len(), counts.len(), "{name}");
        assert!(samples("_sum", "").iter().all(|sum| sum.parse::<f64>().is_ok()), "{name}");
    }
    node.shutdown(Duration::from_secs(5)).await.unwrap();
}
