//! Generates the tables of docs/reference/metrics.md from what a cluster exports, and from the source for the few metrics that a
//! short test cannot bring about.

use super::metric_names::{DeclaredMetricName, declared_names};
use crate::support::{Api, DevCluster};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use test_support::{assert_generated_parts, markdown_cell, read_page};
use tests::{TEST_TIMEOUT, poll};

const PAGE: &str = "../docs/reference/metrics.md";

/// How far above the base port of `flotilla dev` node 1 serves etcd, whose port has metrics of its own.
const ETCD_OFFSET: u16 = 171;

/// Metrics that the scrapes lack: the start of their names, their type, the file that describes them, and their names in it. Buckets
/// are counted only after a minute, and a node stores its telemetry counters without exporting them.
const UNSCRAPED: [(&str, &str, &str, &[&str]); 2] = [
    (
        "flotilla_files_",
        "gauge",
        "../services/files/src/usage.rs",
        &["bucket_files", "bucket_bytes", "bucket_quota_bytes"],
    ),
    (
        "",
        "counter",
        "../storage/telemetry/scrape/src/own_metrics.rs",
        &["flotilla_telemetry_accepted_total", "flotilla_telemetry_dropped_total"],
    ),
];

/// The labels of the metrics that may have no sample in an idle, healthy cluster, by the start of their names.
const LABELS_WITHOUT_SAMPLES: [(&str, &[&str]); 13] = [
    ("flotilla_balancer_backend_", &["backend", "pool"]),
    ("flotilla_balancer_refused_total", &["status"]),
    ("flotilla_files_bucket_", &["bucket"]),
    ("flotilla_group_damaged", &["cause", "group"]),
    ("flotilla_shard_operations_total", &["kind", "shard"]),
    ("flotilla_storage_damaged", &["cause"]),
    ("flotilla_telemetry_accepted_total", &["store"]),
    ("flotilla_telemetry_dropped_total", &["reason", "store"]),
    ("flotilla_topics_consumer_lag_records", &["consumer_group", "topic"]),
    ("flotilla_topics_consumer_lag_seconds", &["consumer_group", "topic"]),
    ("grpc_server_handled_total", &["grpc_code", "grpc_method", "grpc_service", "grpc_type"]),
    ("grpc_server_handling_seconds", &["grpc_method", "grpc_service", "grpc_type"]),
    ("grpc_server_started_total", &["grpc_method", "grpc_service", "grpc_type"]),
];

#[derive(Debug, Default)]
struct MetricFamily {
    kind: String,
    help: String,
    /// `None` until they are known.
    labels: Option<BTreeSet<String>>,
}

type Families = BTreeMap<String, MetricFamily>;

/// The page has every metric that the source names, with its type, its description and its labels, and explains each label.
#[tokio::test(flavor = "multi_thread")]
async fn metrics_reference_is_current() {
    let mut families = collect_families().await;
    let labels = Vec::from_iter(families.values().flat_map(|it| it.labels.clone()).flatten());
    assert_generated_parts(PAGE, |prefixes| {
        let is_here = |name: &String, _: &mut _| prefixes.split(' ').any(|prefix| name.starts_with(prefix));
        let rows: String =
            families.extract_if(.., is_here).map(|(name, it)| format_row(&name, &it)).collect();
        assert!(!rows.is_empty(), "{PAGE} has a part for {prefixes}, which matches no metric");
        format!("| Metric | Type | Labels | Description |\n|---|---|---|---|\n{rows}")
    });
    assert!(families.is_empty(), "no generated part of {PAGE} has a prefix of {:?}", families.keys());
    let page = read_page(PAGE);
    for label in labels {
        assert!(page.contains(&format!("\n| `{label}` |")), "{PAGE} does not explain the label {label}");
    }
}

fn format_row(name: &str, MetricFamily { kind, help, labels }: &MetricFamily) -> String {
    assert!(help.contains(char::is_alphabetic), "{name} has no description");
    let labels = Vec::from_iter(labels.iter().flatten().map(|label| format!("`{label}`"))).join(", ");
    format!("| `{name}` | {kind} | {labels} | {} |\n", markdown_cell(help))
}

/// Scrapes a cluster until each declared metric has appeared, with a sample that shows its labels.
async fn collect_families() -> Families {
    let (declared, dev) = (declared_names(), DevCluster::start(&[]).await);
    dev.cli(1).text("kv put greeting hello").await;
    dev.cli(1).text("rate-limit create --space default 5000").await;
    dev.api(1).send_with("GET /v1/kv/greeting", &[("host", "unlisted.example.org")], "").await.expect(403);
    let is_complete = async || find_gaps(&scrape(&dev).await, &declared).is_empty().then_some(());
    poll(TEST_TIMEOUT, Duration::from_millis(200), is_complete).await;
    let families = scrape(&dev).await;
    let gaps = find_gaps(&families, &declared);
    assert!(gaps.is_empty(), "bring these about, or add them to the lists of this test: {gaps:#?}");
    families
}

fn find_gaps(families: &Families, declared: &[DeclaredMetricName]) -> Vec<String> {
    let absent = declared.iter().filter(|name| !families.keys().any(|family| name.matches(family)));
    let empty = families.iter().filter(|(_, family)| family.labels.is_none());
    let empty = empty.map(|(name, _)| format!("{name} has no sample"));
    absent.map(|name| format!("{name:?} is not exported")).chain(empty).collect()
}

async fn scrape(dev: &DevCluster) -> Families {
    let mut families = unscraped_families();
    let etcd = Api::new(&dev.ports.address(ETCD_OFFSET));
    for (api, path) in [(etcd, "/metrics"), (dev.api(1), "/v1/services/metrics"), (dev.api(1), "/metrics")] {
        parse_page(&api.page(path).await, &mut families);
    }
    for (start, labels) in LABELS_WITHOUT_SAMPLES {
        for (_, family) in families.iter_mut().filter(|(name, _)| name.starts_with(start)) {
            family.labels.get_or_insert_default().extend(labels.iter().map(|label| (*label).to_owned()));
        }
    }
    families
}

/// In the source, a metric's description is the string after its name.
fn unscraped_families() -> Families {
    let mut families = Families::new();
    for (start, kind, file, names) in UNSCRAPED {
        let source = std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{file}: {error}"));
        for name in names {
            let help = source.split('"').skip_while(|piece| piece != name).nth(2);
            let help =
                format!("{}.", help.unwrap_or_else(|| panic!("{file} lacks {name}")).trim_end_matches('.'));
            families
                .insert(format!("{start}{name}"), MetricFamily { kind: kind.to_owned(), help, labels: None });
        }
    }
    families
}

/// Reads Prometheus' text format, in which a family's samples follow its `HELP` and `TYPE`.
fn parse_page(page: &str, families: &mut Families) {
    let mut current = "";
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').unwrap_or((rest, ""));
            families.entry(name.to_owned()).or_default().help = help.to_owned();
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|it| it.split_once(' ')) {
            families.entry(name.to_owned()).or_default().kind = kind.to_owned();
            current = name;
        } else if let Some(family) = families.get_mut(current).filter(|_| line.starts_with(current)) {
            family.labels.get_or_insert_default().extend(label_names(line));
        }
    }
}

/// The labels of a sample, apart from a histogram's `le`.
fn label_names(sample: &str) -> Vec<String> {
    let sample = sample.replace("\\\\", "").replace("\\\"", "");
    let outside_values = sample.split('"').step_by(2);
    let names = outside_values.filter_map(|piece| piece.strip_suffix('=')?.rsplit(['{', ',']).next());
    names.filter(|name| *name != "le").map(str::to_owned).collect()
}
