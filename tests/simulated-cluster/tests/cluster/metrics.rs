//! The metrics page of a complete node.

use crate::fleet::Fleet;
use crate::settings::{Settings, cluster_config};
use kvserver::NodeConfig;
use std::time::Duration;

/// Every histogram of a complete node has a `+Inf` bucket, a sum and a count for each label set.
#[tokio::test]
async fn histograms() {
    let fleet = Fleet::prepare(Settings { nodes: 1, ..Settings::default() });
    let config = NodeConfig { http_listen: "127.0.0.1:0".into(), ..cluster_config(1).node_config(1) };
    fleet.try_start(1, config).await.unwrap();
    fleet.node(1).ready(Duration::from_secs(30)).await.unwrap();
    let answer = fleet.http_client(1).get("/metrics").await;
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
    fleet.stop_node(1).await;
}
