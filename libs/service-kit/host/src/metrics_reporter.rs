//! Chooses the node whose `/metrics` has a service's figures of the whole cluster: the one with the lowest id that runs the service
//! and answers. Unlike a singleton task, that writes nothing and creates no space. For one interval after a node starts or stops,
//! two nodes or none may report.

use crate::error::Failure;
use crate::host::Host;
use crate::task::Task;
use serde_json::Value;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TASK: &str = "report-metrics";

/// The pause between two checks, and the time that a node has to answer.
const INTERVAL: Duration = Duration::from_secs(5);

/// The task of a service that calls `Host::register_cluster_metric`.
pub fn cluster_metrics_task() -> Task {
    Task::on_every_node(TASK, follow_reporter)
}

async fn follow_reporter(host: Host) -> Result<(), Failure> {
    loop {
        let is_reporter = !host.is_cut_off() && is_lowest_candidate(&host).await;
        host.node_metrics().is_reporter.lock().insert(host.name(), is_reporter);
        sleep(INTERVAL).await;
    }
}

async fn is_lowest_candidate(host: &Host) -> bool {
    let Ok(nodes) = host.nodes().await else { return false };
    for node in nodes {
        if node.id.0 < host.node().0
            && let Ok(Ok(parts)) = timeout(INTERVAL, host.look(&node.http, "/v1/services")).await
            && lists_task(&parts, host.name())
        {
            return false;
        }
    }
    true
}

fn lists_task(json: &[u8], service: &str) -> bool {
    let list: Value = serde_json::from_slice(json).unwrap_or_default();
    let is_task = |part: &Value| part["service"] == service && part["name"] == TASK;
    list["parts"].as_array().is_some_and(|parts| parts.iter().any(is_task))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{PartKind, PartStatusTracker};

    /// A node without the service, or of a release without the task, is no candidate.
    #[test]
    fn candidates_run_the_task() {
        for (service, task, expected) in
            [("topics", TASK, true), ("files", TASK, false), ("topics", "trim", false)]
        {
            let part = PartStatusTracker::new(service, PartKind::Task, task, None).status();
            let json = serde_json::json!({"parts": [part]}).to_string();
            assert_eq!(lists_task(json.as_bytes(), "topics"), expected, "{json}");
        }
    }
}
