//! The services that each page of the manual uses. Starting all of them costs more than most pages' commands.
//!
//! A page that is not listed gets the whole of `flotilla dev`, as its reader does. In the full rounds, every page does.

use std::path::Path;
use tests::rounds;

/// A value of `--only`, and its pages below `docs`. Pages that need only keys get `sample`, since the list cannot be empty.
const PAGES_BY_SERVICES: &[(&str, &[&str])] = &[
    ("balancer", &["balancer"]),
    ("chat", &["chat"]),
    ("consul", &["consul"]),
    ("dns", &["registry"]),
    ("etcd", &["etcd", "trees"]),
    ("files", &["versioning"]),
    ("files,mapreduce,web", &["files"]),
    ("files,s3", &["buckets", "s3", "s3-web"]),
    ("files,metrics,schedule,topics", &["tour"]),
    ("graphite", &["metrics"]),
    ("logs", &["logs", "opentelemetry", "reference/logql"]),
    ("mapreduce", &["mapreduce"]),
    ("members", &["members"]),
    ("metrics", &["graphs", "reference/promql"]),
    ("metrics,pubsub", &["alerts", "rules"]),
    ("metrics,registry", &["scraping"]),
    ("pubsub", &["pubsub"]),
    ("pubsub,schedule", &["scheduler"]),
    ("pubsub,stream", &["stream"]),
    ("redis", &["redis", "redis-caches", "redis-functions", "redis-sentinel"]),
    (
        "sample",
        &[
            "coordination",
            "services",
            "reference/backup-storage",
            "reference/command-line",
            "reference/deployment",
            "reference/files",
            "reference/http-api",
            "reference/replicas",
            "reference/restore-points",
            "reference/traffic",
        ],
    ),
    ("schedule", &["backup"]),
    ("syslog", &["syslog"]),
    ("topics", &["topics"]),
    ("web", &["web"]),
    ("work", &["worker"]),
];

/// The arguments of `flotilla dev` that turn off what the page at `path` does not use.
pub(super) fn dev_arguments(path: &Path) -> Vec<&'static str> {
    let is_page = |name: &&str| path.ends_with(format!("docs/{name}.md"));
    let row = PAGES_BY_SERVICES.iter().find(|(_, pages)| pages.iter().any(is_page));
    let Some(&(services, _)) = rounds(None, row) else { return Vec::new() };
    vec![
        "--only",
        services,
        "--set",
        "services.logs.record_own=false",
        "--set",
        "services.metrics.record_own=false",
    ]
}
