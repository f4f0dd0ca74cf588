//! The services that each page of the manual uses. Starting all of them costs more than most pages' commands.
//!
//! A page that is not listed gets the whole of `flotilla dev`, as its reader does. In the full rounds, every page does.

use std::path::Path;
use tests::rounds;

/// A value of `--only`, and its pages below `docs`. Pages that need only keys get `sample`, since the list cannot be empty.
const PAGES_BY_SERVICES: &[(&str, &[&str])] = &[
    ("balancer", &["use/discovery/balancer"]),
    ("chat", &["use/messaging/chat"]),
    ("consul", &["use/discovery/consul"]),
    ("dns", &["use/discovery/README"]),
    ("etcd", &["use/etcd/README", "use/keys/trees"]),
    ("files", &["use/files/versioning"]),
    ("files,mapreduce,web", &["use/files/README"]),
    ("files,s3", &["use/files/expiry-and-quotas", "use/files/s3", "use/files/s3-web"]),
    ("files,metrics,schedule,topics", &["start/tour"]),
    ("graphite", &["use/metrics/README"]),
    ("logs", &["use/logs/README", "use/logs/opentelemetry", "use/logs/logql"]),
    ("mapreduce", &["use/jobs/mapreduce"]),
    ("members", &["use/discovery/members"]),
    ("metrics", &["use/metrics/graphs", "use/metrics/promql"]),
    ("metrics,pubsub", &["use/metrics/alerts", "use/metrics/rules"]),
    ("metrics,registry", &["use/metrics/scraping"]),
    ("pubsub", &["use/messaging/pubsub"]),
    ("pubsub,schedule", &["use/jobs/scheduler"]),
    ("pubsub,stream", &["use/jobs/streams"]),
    ("redis", &["use/redis/README", "use/redis/caches", "use/redis/functions", "use/redis/sentinel"]),
    (
        "sample",
        &[
            "use/keys/coordination",
            "internals/writing-a-service",
            "operate/backup-storage",
            "reference/command-line",
            "operate/deploy",
            "use/keys/import-export",
            "reference/http-api",
            "operate/replicas",
            "operate/restore-points",
            "operate/traffic",
        ],
    ),
    ("schedule", &["operate/backup"]),
    ("syslog", &["use/logs/syslog"]),
    ("topics", &["use/messaging/topics"]),
    ("web", &["use/discovery/web"]),
    ("work", &["use/jobs/workers"]),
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
