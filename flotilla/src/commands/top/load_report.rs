//! Computes the load between two samples of a cluster and formats it as tables or JSON. No I/O.

use super::hot_keys::hot_keys_table;
use crate::commands::status::summary::{format_group_names, groups_table};
use cluster_doctor::{ClusterStatusReports, NodeStatusReport};
use cluster_health::{LatencyHistogram, MetricSample, ScrapedMetrics};
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use kvserver::service::HotKeyJson;
use serde::Serialize;
use service_cli::terminal::{format_bytes, format_table};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The busiest shards that are shown.
const SHARDS_SHOWN: usize = 10;

/// One sample of all nodes.
pub(super) struct ClusterMetricsSample {
    pub(super) at: Instant,
    pub(super) survey: ClusterStatusReports,
    /// Each node's metrics, by id.
    pub(super) metrics: BTreeMap<u64, ScrapedMetrics>,
    pub(super) keys: Vec<HotKeyJson>,
}

/// A cluster's load between two samples.
#[derive(Debug, Serialize)]
pub(super) struct ClusterLoadReport {
    cluster: String,
    /// The total over all nodes.
    requests: RateAndLatency,
    nodes: Vec<NodeLoad>,
    /// The members that `nodes` lacks.
    down: Vec<NodeWithoutMetrics>,
    /// The busiest first.
    shards: Vec<ShardLoad>,
    /// The busiest first.
    keys: Vec<HotKeyJson>,
    #[serde(skip)]
    groups: String,
}

/// A rate per second with its latencies.
#[derive(Debug, PartialEq, Serialize)]
struct RateAndLatency {
    per_second: f64,
    /// The median and 99th percentile in microseconds; `None` without samples.
    median_us: Option<u64>,
    p99_us: Option<u64>,
}

/// One node's load.
#[derive(Debug, Serialize)]
struct NodeLoad {
    id: u64,
    address: String,
    /// The groups that it leads.
    leads: Vec<u64>,
    requests: RateAndLatency,
    /// The log's syncs.
    syncs: RateAndLatency,
    /// How many processors it kept busy.
    processors: f64,
    memory_bytes: u64,
    connections: f64,
}

/// A node without metrics.
#[derive(Debug, Serialize)]
struct NodeWithoutMetrics {
    /// None for a seed whose id is not known.
    id: Option<u64>,
    address: String,
    error: String,
}

impl NodeWithoutMetrics {
    fn from_report(report: &NodeStatusReport) -> Self {
        let error = report.error.as_ref().map_or("it does not answer /metrics", |error| &error.why);
        Self { id: report.id, address: report.address.clone(), error: error.to_owned() }
    }

    fn table_row(&self) -> Vec<String> {
        let name = self.id.map_or("?".into(), |id| format!("n{id}"));
        vec![name, self.address.clone(), format!("down or unreachable: {}", self.error)]
    }
}

/// A shard's operations per second.
#[derive(Debug, PartialEq, Serialize)]
struct ShardLoad {
    id: u32,
    /// The group that serves it, if known.
    group: Option<u64>,
    reads_per_second: f64,
    writes_per_second: f64,
}

impl RateAndLatency {
    fn from_histogram(times: &LatencyHistogram, seconds: f64) -> Self {
        Self {
            per_second: times.observation_count() / seconds,
            median_us: times.quantile_us(0.5),
            p99_us: times.quantile_us(0.99),
        }
    }

    fn table_cells(&self) -> [String; 3] {
        let time = |us: Option<u64>| us.map_or("-".into(), |us| format!("{:.1?}", Duration::from_micros(us)));
        [format_rate(self.per_second), time(self.median_us), time(self.p99_us)]
    }
}

/// A counter's increase; its whole value after a restart.
fn counter_increase(before: f64, after: f64) -> f64 {
    if after < before { after } else { after - before }
}

impl ClusterLoadReport {
    pub(super) fn from_samples(before: &ClusterMetricsSample, after: &ClusterMetricsSample) -> Self {
        let seconds = (after.at - before.at).as_secs_f64().max(0.001);
        let mut all = LatencyHistogram::default();
        let nodes = after.survey.reports.iter().filter_map(|report| {
            let id = report.status.as_ref()?.id;
            let (earlier, metrics) = (before.metrics.get(&id), after.metrics.get(&id)?);
            // Ignore what a node counted before it was first sampled.
            let earlier = earlier.unwrap_or(metrics);
            let requests = metrics.request_latencies().delta_since(&earlier.request_latencies());
            all.merge(&requests);
            NodeLoad::from_samples(
                report,
                RateAndLatency::from_histogram(&requests, seconds),
                (earlier, metrics),
                seconds,
            )
        });
        let nodes: Vec<NodeLoad> = nodes.collect();
        let down =
            after.survey.reports.iter().filter(|report| nodes.iter().all(|node| Some(node.id) != report.id));
        let down = down.map(NodeWithoutMetrics::from_report).collect();
        Self {
            cluster: after.survey.cluster.cluster.clone(),
            requests: RateAndLatency::from_histogram(&all, seconds),
            nodes,
            down,
            shards: hottest_shards(before, after, seconds),
            keys: after.keys.clone(),
            groups: groups_table(&after.survey.health()),
        }
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data with text keys is JSON") + "\n"
    }

    pub(super) fn to_text(&self) -> String {
        let [requests, median, slowest] = self.requests.table_cells();
        let mut text = format!(
            "cluster {}: {requests} requests/s, half within {median}, 99 of 100 within {slowest}\n\n",
            self.cluster
        );
        let heads = [
            "NODE",
            "ADDRESS",
            "REQUESTS/S",
            "MEDIAN",
            "P99",
            "SYNCS/S",
            "MEDIAN",
            "P99",
            "CPUS",
            "MEMORY",
            "CONNECTIONS",
            "LEADS",
        ];
        let down = self.down.iter().map(|node| (node.id.unwrap_or(u64::MAX), node.table_row()));
        let mut rows: Vec<_> =
            self.nodes.iter().map(|node| (node.id, node.table_row())).chain(down).collect();
        rows.sort_indirect_by_key(|(id, _)| *id);
        text += &format_table(&heads, rows.into_iter().map(|(_, row)| row));
        text += &format!("\n{}", self.groups);
        if !self.shards.is_empty() {
            let heads = ["HOTTEST SHARD", "GROUP", "READS/S", "WRITES/S"];
            text += &format!("\n{}", format_table(&heads, self.shards.iter().map(ShardLoad::table_row)));
        }
        if !self.keys.is_empty() {
            text += &format!("\n{}", hot_keys_table(&self.keys));
        }
        text
    }
}

/// The busiest shards, in descending order.
fn hottest_shards(
    before: &ClusterMetricsSample,
    after: &ClusterMetricsSample,
    seconds: f64,
) -> Vec<ShardLoad> {
    let mut grown: BTreeMap<u32, (f64, f64)> = BTreeMap::new();
    for (id, metrics) in &after.metrics {
        let Some(earlier) = before.metrics.get(id) else { continue };
        let then = shard_operation_counts(earlier);
        for ((shard, is_read), count) in shard_operation_counts(metrics) {
            let earlier = then.get(&(shard, is_read)).copied().unwrap_or_default();
            let (reads, writes) = grown.entry(shard).or_default();
            *(if is_read { reads } else { writes }) += counter_increase(earlier, count);
        }
    }
    let mut busy: Vec<(u32, (f64, f64))> =
        grown.into_iter().filter(|(_, (reads, writes))| reads + writes > 0.0).collect();
    busy.sort_indirect_by(|(_, one), (_, other)| (other.0 + other.1).total_cmp(&(one.0 + one.1)));
    let runs = &after.survey.cluster.shard_groups;
    let group = |shard: u32| runs.iter().find(|(first, last, _)| (*first..=*last).contains(&shard));
    let shard = |(id, (reads, writes)): (u32, (f64, f64))| ShardLoad {
        id,
        group: group(id).map(|(.., group)| *group),
        reads_per_second: reads / seconds,
        writes_per_second: writes / seconds,
    };
    busy.into_iter().take(SHARDS_SHOWN).map(shard).collect()
}

/// A node's operations so far, by shard and whether they were reads.
fn shard_operation_counts(metrics: &ScrapedMetrics) -> BTreeMap<(u32, bool), f64> {
    let samples = metrics.samples_named("flotilla_shard_operations_total");
    let of = |sample: &MetricSample| {
        Some(((sample.label("shard").parse().ok()?, sample.label("kind") == "read"), sample.value))
    };
    samples.filter_map(of).collect_map()
}

impl NodeLoad {
    /// A node's load between two samples.
    fn from_samples(
        report: &NodeStatusReport,
        requests: RateAndLatency,
        (earlier, metrics): (&ScrapedMetrics, &ScrapedMetrics),
        seconds: f64,
    ) -> Option<Self> {
        let status = report.status.as_ref()?;
        let busy =
            |metrics: &ScrapedMetrics| metrics.sum_series("process_cpu_seconds_total").unwrap_or_default();
        let syncs =
            |metrics: &ScrapedMetrics| metrics.merged_histogram("flotilla_log_sync_seconds", |_| true);
        Some(Self {
            id: status.id,
            address: report.address.clone(),
            leads: status.led_groups(),
            requests,
            syncs: RateAndLatency::from_histogram(&syncs(metrics).delta_since(&syncs(earlier)), seconds),
            processors: counter_increase(busy(earlier), busy(metrics)) / seconds,
            memory_bytes: status.memory_rss_bytes,
            connections: metrics.sum_series("flotilla_http_connections").unwrap_or_default(),
        })
    }

    fn table_row(&self) -> Vec<String> {
        let mut row = vec![format!("n{}", self.id), self.address.clone()];
        row.extend(self.requests.table_cells());
        row.extend(self.syncs.table_cells());
        row.extend([
            format!("{:.2}", self.processors),
            format_bytes(self.memory_bytes),
            self.connections.to_string(),
            format_group_names(&self.leads),
        ]);
        row
    }
}

impl ShardLoad {
    fn table_row(&self) -> Vec<String> {
        vec![
            format!("s{}", self.id),
            self.group.map_or("-".into(), |group| format!("g{group}")),
            format_rate(self.reads_per_second),
            format_rate(self.writes_per_second),
        ]
    }
}

/// Formats a rate, with one decimal below 10.
fn format_rate(per_second: f64) -> String {
    if per_second < 10.0 { format!("{per_second:.1}") } else { format!("{per_second:.0}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvserver::service::{ClusterRoutingView, NodeStatus};

    fn moment(at: Instant, page: &str) -> ClusterMetricsSample {
        let status = NodeStatus { id: 1, ..NodeStatus::default() };
        let report =
            NodeStatusReport { id: Some(1), address: "h:1".into(), status: Some(status), error: None };
        let cluster = ClusterRoutingView {
            cluster: "c".into(),
            shard_groups: vec![(0, 7, 1), (8, 9, 2)],
            ..ClusterRoutingView::default()
        };
        ClusterMetricsSample {
            at,
            survey: ClusterStatusReports { cluster, reports: vec![report] },
            metrics: [(1, ScrapedMetrics::parse_prometheus_text(page))].into(),
            keys: Vec::new(),
        }
    }

    /// A node that does not answer has its row, with the reason.
    #[test]
    fn a_node_that_is_down_is_shown() {
        let mut moment = moment(Instant::now(), "");
        let error = Some("connection refused".to_owned().into());
        moment.survey.reports.push(NodeStatusReport {
            id: Some(2),
            address: "h:2".into(),
            status: None,
            error,
        });
        let scene = ClusterLoadReport::from_samples(&moment, &moment);
        let text = scene.to_text();
        assert!(text.contains("\nn2    h:2      down or unreachable: connection refused\n"), "{text}");
        assert!(
            scene.to_json().contains(r#""down":[{"id":2,"address":"h:2","error":"connection refused"}]"#)
        );
    }

    /// Counts between two samples become rates; status queries are not load.
    #[test]
    fn between_two_looks() {
        let page = |count: u32, shard: u32| {
            let bucket = |route: &str, count: u32| {
                format!("flotilla_http_request_seconds_bucket{{route=\"{route}\",le=\"+Inf\"}} {count}\n")
            };
            let shard = format!("flotilla_shard_operations_total{{shard=\"8\",kind=\"read\"}} {shard}\n");
            bucket("/v1/kv/{key}", count) + &bucket("/v1/status", 9 * count) + &shard
        };
        let at = Instant::now();
        let (before, after) = (moment(at, &page(10, 5)), moment(at + Duration::from_secs(2), &page(30, 105)));
        let scene = ClusterLoadReport::from_samples(&before, &after);
        assert_eq!(scene.requests.per_second, 10.0);
        let shard = ShardLoad { id: 8, group: Some(2), reads_per_second: 50.0, writes_per_second: 0.0 };
        assert_eq!(scene.shards, [shard]);
        assert!(scene.to_text().contains("s8             g2     50       0.0"), "{}", scene.to_text());
        // The node has restarted, so only its counts since then are known.
        assert_eq!(ClusterLoadReport::from_samples(&after, &before).requests.per_second, 10.0 / 0.001);
    }
}
