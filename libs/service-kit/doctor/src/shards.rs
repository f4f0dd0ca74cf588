//! Names the shards that no move can help, and the nodes that hold far more than their share.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use serde::Deserialize;
use service_cli::terminal::format_bytes;

/// A node is named if it exceeds its share by a quarter, and by this much.
const EXCESS_BYTES_MIN: u64 = 16 << 20;

const SPLIT_ADVICE: &str = "a shard cannot be split: spread its data over more keys or {tags}; `flotilla top` shows the hottest keys";

/// From `/v1/cluster/shards`.
#[derive(Deserialize)]
pub(crate) struct ShardList {
    shards: Vec<ShardLoad>,
    nodes: Vec<NodeShare>,
    growth_obstacle: Option<String>,
}

#[derive(Deserialize)]
struct ShardLoad {
    id: u32,
    bytes: Option<u64>,
    reads_per_second: f64,
    writes_per_second: f64,
    too_large: bool,
    too_hot: bool,
}

#[derive(Deserialize)]
struct NodeShare {
    id: u64,
    bytes: u64,
    share_bytes: u64,
}

/// Says that `shard` overloads whichever node has it. Give its size and its operations per second only if they exceed a node's share.
pub fn describe_unplaceable_shard(shard: u32, bytes: Option<u64>, rate: Option<f64>) -> Option<String> {
    let rate = rate.map(|rate| format!("{rate:.0} operations per second"));
    let excess = Vec::from_iter(bytes.map(format_bytes).into_iter().chain(rate)).join(" and ");
    (!excess.is_empty())
        .then(|| format!("no move can help shard {shard}: its {excess} exceed a node's share"))
}

pub(crate) fn check_shard_balance(list: &ShardList) -> Vec<DoctorFinding> {
    let unplaceable = list.shards.iter().filter_map(|shard| {
        let rate = shard.too_hot.then_some(shard.reads_per_second + shard.writes_per_second);
        describe_unplaceable_shard(shard.id, shard.bytes.filter(|_| shard.too_large), rate)
    });
    let mut findings: Vec<DoctorFinding> = unplaceable
        .map(|saw| DoctorFinding::new_warning("placement", saw, SPLIT_ADVICE, RepairPage::PLACEMENT))
        .collect();
    let is_overfull = |node: &&NodeShare| {
        node.bytes.saturating_sub(node.share_bytes) > (node.share_bytes / 4).max(EXCESS_BYTES_MIN)
    };
    findings.extend(list.nodes.iter().filter(is_overfull).map(|node| {
        let saw = format!(
            "n{} holds {}, and its share is {}",
            node.id,
            format_bytes(node.bytes),
            format_bytes(node.share_bytes)
        );
        let advice = "if this lasts, look for large or pinned shards in `flotilla shard list --sort size`";
        DoctorFinding::new_warning(
            "placement",
            saw,
            list.growth_obstacle.as_deref().unwrap_or(advice),
            RepairPage::PLACEMENT,
        )
    }));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// An oversized shard and an overfull node are named, the node with what keeps the balancer from acting.
    #[test]
    fn imbalance_is_named() {
        let node = |id: u64, mib: u64| json!({"id": id, "bytes": mib << 20, "share_bytes": 100 << 20});
        let list = json!({"epoch": 7, "growth_obstacle": "it is off", "nodes": [node(1, 120), node(2, 130)],
            "shards": [{"id": 3, "group": 1, "target": 1, "bytes": 120 << 20, "reads_per_second": 0, "writes_per_second": 0,
                "pinned": false, "too_large": true, "too_hot": false}]});
        let found = check_shard_balance(&serde_json::from_value(list).unwrap());
        assert!(
            found.len() == 2 && found[0].saw.starts_with("no move can help shard 3: its 120"),
            "{found:?}"
        );
        assert!(
            found[1].saw.starts_with("n2 holds 130") && found[1].advice.as_deref() == Some("it is off"),
            "{found:?}"
        );
    }
}
