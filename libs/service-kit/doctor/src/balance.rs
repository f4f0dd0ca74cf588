//! Compares the nodes with each other: which one is much slower than the rest, and which has no work.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use cluster_health::ScrapedMetrics;
use cluster_health::map::{ControllerMapJson, GroupJson};
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use std::collections::BTreeMap;
use std::fmt;

/// The description of an idle node.
pub const IDLE: &str = "holds no data and only forwards requests";
/// The advice for an idle node.
pub const IDLE_ADVICE: &str =
    "`flotilla group add` gives it a share, and `flotilla node drain` moves another node's replicas to it";

/// A node is slow at this multiple of the others' latency, and at least [`EXCESS_MS_MIN`] above it. That is half the
/// excess at which a leader steps down, so the doctor also names nodes that keep leading.
const SLOW_FACTOR: f64 = 4.0;
const EXCESS_MS_MIN: f64 = 20.0;

/// A node's `flotilla_node_latency_seconds`, in milliseconds.
#[derive(Clone, Copy)]
struct NodeLatency {
    /// `None` while the node writes too little to measure.
    disk_ms: Option<f64>,
    cpu_ms: f64,
    network_ms: f64,
}

impl NodeLatency {
    /// `None` for a node that has just started or runs an earlier build.
    fn from_metrics(metrics: &ScrapedMetrics) -> Option<Self> {
        let ms = |resource| {
            let mut samples = metrics.samples_named("flotilla_node_latency_seconds");
            samples.find(|sample| sample.label("resource") == resource).map(|sample| sample.value * 1e3)
        };
        let (disk_ms, cpu_ms, network_ms) = (ms("disk")?, ms("cpu")?, ms("network")?);
        let latency = Self { disk_ms: (disk_ms > 0.0).then_some(disk_ms), cpu_ms, network_ms };
        (latency.total_ms() > 0.0).then_some(latency)
    }

    fn total_ms(self) -> f64 {
        self.disk_ms.unwrap_or(0.0) + self.cpu_ms + self.network_ms
    }

    /// Disks count only if both nodes have measured theirs.
    fn is_far_above(self, other: Self) -> bool {
        let (own_disk, their_disk) = self.disk_ms.zip(other.disk_ms).unwrap_or_default();
        let own = own_disk + self.cpu_ms + self.network_ms;
        let theirs = their_disk + other.cpu_ms + other.network_ms;
        own >= theirs * SLOW_FACTOR && own >= theirs + EXCESS_MS_MIN
    }
}

impl fmt::Display for NodeLatency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} ms (", self.total_ms())?;
        if let Some(disk_ms) = self.disk_ms {
            write!(f, "disk {disk_ms:.1}, ")?;
        }
        write!(f, "waiting for CPU {:.1}, network {:.1})", self.cpu_ms, self.network_ms)
    }
}

/// The findings on latency and idle nodes, from each node's metrics.
pub(crate) fn check_latency_and_idleness<'a>(
    metrics: impl Iterator<Item = (u64, &'a ScrapedMetrics)>,
    map: Option<&ControllerMapJson>,
) -> Vec<DoctorFinding> {
    let metrics = Vec::from_iter(metrics);
    let mut findings =
        Vec::from_iter(metrics.iter().filter_map(|(node, metrics)| check_disk_reads(*node, metrics)));
    // A node that is cut off measures no round trip, and would pass for the fastest.
    let metrics = metrics.into_iter().filter(|(_, metrics)| !metrics.is_cut_off());
    let latencies: BTreeMap<u64, NodeLatency> =
        metrics.filter_map(|(node, metrics)| Some((node, NodeLatency::from_metrics(metrics)?))).collect_map();
    findings.extend(latencies.keys().filter_map(|node| check_slow_node(*node, &latencies, map)));
    if findings.is_empty() && latencies.len() > 1 {
        let totals = || latencies.values().map(|latency| latency.total_ms());
        let (least, most) = (totals().fold(f64::MAX, f64::min), totals().fold(0.0, f64::max));
        findings
            .push(DoctorFinding::ok("latency", format!("no node stands out: {least:.1} to {most:.1} ms")));
    }
    let idle = map.map(ControllerMapJson::idle_nodes).unwrap_or_default().into_iter();
    findings.extend(idle.map(|node| {
        DoctorFinding::new_warning("placement", format!("n{node} {IDLE}"), IDLE_ADVICE, RepairPage::PLACEMENT)
    }));
    findings
}

/// A warning if a read of `node` takes a second. There is nothing to compare with: followers rarely read.
fn check_disk_reads(node: u64, metrics: &ScrapedMetrics) -> Option<DoctorFinding> {
    let mut samples = metrics.samples_named("flotilla_node_latency_seconds");
    let seconds = samples.find(|sample| sample.label("resource") == "disk_read")?.value;
    let saw = format!("n{node} has waited {seconds:.0} s for a read from its disk");
    let advice = format!("check n{node}'s disk; `flotilla node drain n{node}` moves its replicas away");
    (seconds >= 1.0).then(|| DoctorFinding::new_warning("latency", saw, advice, RepairPage::SLOW_NODE))
}

/// A warning if `node` is far above at least half of the other nodes.
fn check_slow_node(
    node: u64,
    latencies: &BTreeMap<u64, NodeLatency>,
    map: Option<&ControllerMapJson>,
) -> Option<DoctorFinding> {
    let own = *latencies.get(&node)?;
    let faster = latencies.iter().filter(|(_, other)| own.is_far_above(**other));
    let mut faster: Vec<(u64, NodeLatency)> = faster.map(|(node, latency)| (*node, *latency)).collect();
    faster.sort_indirect_by(|(_, one), (_, other)| one.total_ms().total_cmp(&other.total_ms()));
    let (reference, usual) = faster.get(latencies.len().checked_sub(2)? / 2)?;
    let groups = map.into_iter().flat_map(|map| map.groups.iter().chain(&map.controller));
    let led: Vec<&GroupJson> = groups.filter(|group| group.leader == Some(node)).collect();
    let names: Vec<String> = led.iter().map(|group| format!("g{}", group.id)).collect();
    let role = if led.is_empty() { "no group".to_owned() } else { names.join(", ") };
    let saw = format!("n{node} is slow and leads {role}: {own}; n{reference} takes {usual}");
    let transfer = led.iter().find_map(|group| {
        let (successor, _) = faster.iter().find(|(other, _)| group.voters.contains(other))?;
        Some(format!("`flotilla group lead g{} n{successor}` moves a leader away; ", group.id))
    });
    let advice = format!(
        "{}check n{node}'s disk, CPU limit or link, whichever is highest",
        transfer.unwrap_or_default()
    );
    Some(DoctorFinding::new_warning("latency", saw, advice, RepairPage::SLOW_NODE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::FindingSeverity;

    /// The warnings for three nodes with these milliseconds of disk, CPU and network; n1 leads, and `spare` is n4's state.
    fn warnings(nodes: [[f64; 3]; 3], spare: &str) -> Vec<DoctorFinding> {
        let page = |ms: [f64; 3]| {
            let line = |(resource, ms): (&str, f64)| {
                format!("flotilla_node_latency_seconds{{resource=\"{resource}\"}} {}\n", ms / 1e3)
            };
            ScrapedMetrics::parse_prometheus_text(
                &["disk", "cpu", "network"].into_iter().zip(ms).map(line).collect::<String>(),
            )
        };
        let map = serde_json::json!({"epoch": 7, "shards": 4, "shard_runs": [], "moves": [], "setbacks": [],
            "settings": {"moves_paused": false, "moves_max": 2, "replicas": 3, "dead_after_ms": 90_000},
            "nodes": [{"id": 4, "peer": "", "http": "", "state": spare, "zone": "", "weight": 1}],
            "groups": [{"id": 1, "state": "serving", "weight": 1, "replicas": [1, 2, 3], "voters": [1, 2, 3],
                "learners": [], "leader": 1}]});
        let (pages, map) = (nodes.map(page), serde_json::from_value(map).expect("a map"));
        let mut findings = check_latency_and_idleness((1..).zip(&pages), Some(&map));
        findings.retain(|finding| finding.level != FindingSeverity::Ok);
        findings
    }

    /// A leader with a slow disk, CPU or link is named, with the command that moves its group to the fastest voter.
    #[test]
    fn a_slow_leader_is_named() {
        for slow in [[50.0, 1.0, 1.0], [0.0, 50.0, 1.0], [2.0, 1.0, 50.0]] {
            let found = warnings([slow, [3.0, 1.0, 1.0], [2.0, 1.0, 1.0]], "draining");
            assert!(found.len() == 1 && found[0].saw.starts_with("n1 is slow and leads g1: "), "{found:?}");
            assert!(found[0].advice.as_ref().is_some_and(|advice| advice.contains("group lead g1 n3")));
        }
    }

    /// Nodes that are equally slow, idle, or not measured yet cause no warning.
    #[test]
    fn equal_nodes_cause_no_alarm() {
        for nodes in [
            [[300.0, 90.0, 50.0], [200.0, 40.0, 60.0], [150.0, 20.0, 50.0]],
            [[0.0, 9.0, 1.0], [0.0, 1.0, 0.1], [0.0, 1.0, 0.1]],
            [[80.0, 1.0, 1.0], [0.0, 1.0, 1.0], [0.0, 1.0, 1.0]],
            [[80.0, 1.0, 1.0], [0.0; 3], [0.0; 3]],
        ] {
            assert_eq!(warnings(nodes, "dead"), []);
        }
    }

    /// A node whose reads hang is named, although no node writes.
    #[test]
    fn hanging_reads_are_named() {
        let pages = [0.01, 25.0].map(|seconds| {
            let text = format!("flotilla_node_latency_seconds{{resource=\"disk_read\"}} {seconds}\n");
            ScrapedMetrics::parse_prometheus_text(&text)
        });
        let found = check_latency_and_idleness((1..).zip(&pages), None);
        assert!(found.len() == 1 && found[0].saw.starts_with("n2 has waited 25 s"), "{found:?}");
    }

    /// A node without a replica is named if it is up.
    #[test]
    fn an_idle_node_is_named() {
        let found = warnings([[1.0; 3]; 3], "up");
        assert!(found.len() == 1 && found[0].saw.starts_with("n4 holds no data"), "{found:?}");
    }

    /// No node is called slow beside one that is cut off.
    #[test]
    fn a_cut_off_node_is_no_reference() {
        let page = |(cut_off, network)| {
            let part = |resource, seconds| {
                format!("flotilla_node_latency_seconds{{resource=\"{resource}\"}} {seconds}\n")
            };
            let parts = [part("disk", 0.001), part("cpu", 0.001), part("network", network)].concat();
            ScrapedMetrics::parse_prometheus_text(&format!("flotilla_cut_off {cut_off}\n{parts}"))
        };
        for (cut_off, expected) in [(0, "n2 is slow"), (1, "no node stands out")] {
            let pages = [(cut_off, 0.0), (0, 0.5), (0, 0.5)].map(page);
            let found = check_latency_and_idleness((1..).zip(&pages), None);
            assert!(found[0].saw.starts_with(expected), "{}", found[0].saw);
        }
    }
}
