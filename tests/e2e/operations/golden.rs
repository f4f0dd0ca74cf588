//! Data stored by an earlier release survives an upgrade.

use crate::support::ClusterExt;
use tests::{Cluster, Shape};

/// Three nodes' data directories as the first released build left them, and what it exported of them then.
const NODES: &str = "golden/v1/nodes.tar.gz";
const KEYS: &str = include_str!("../../golden/v1/export.jsonl");

/// Data directories in the first format open intact: every key has its value, and there is no extra key.
#[tokio::test]
async fn the_first_format_opens_whole() {
    let cluster = Cluster::restore(Shape::default(), NODES.as_ref()).await;
    assert_eq!(cluster.cli().text("kv export --format jsonl -").await, KEYS);
}
