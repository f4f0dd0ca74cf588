//! The checks of the cluster itself, which are the same for all callers.

use crate::cluster_view::LAG_ENTRIES_MIN;
use cluster_doctor::{
    ClusterDiagnosis, ClusterStatusReports, NodeStatusReport, TimedFetcher, examine_cluster,
};
use cluster_health::NodeHttpFetcher;
use cluster_health::status::{ClusterNodeAddress, ClusterRoutingView};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use service_host::{Failure, Host};
use std::collections::BTreeSet;
use std::time::Duration;

/// The default of `flotilla doctor`.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// From `/v1/cluster/backups`.
#[derive(Debug, Deserialize)]
pub(crate) struct BackupStatus {
    last_good: Option<String>,
    /// Without a good backup, this is the schedule's age.
    age_ms: Option<u64>,
    pub(crate) is_overdue: bool,
    /// Scheduled runs that have failed in a row.
    pub(super) failures: u64,
    pub(super) last_failure: Option<String>,
}

impl BackupStatus {
    pub(crate) fn last_good_age_ms(&self) -> Option<u64> {
        self.last_good.as_ref().and(self.age_ms)
    }
}

pub(super) async fn fetch_backups(host: Host) -> Result<BackupStatus, Failure> {
    get_json(&host, "/v1/cluster/backups").await
}

/// Examines the cluster as `flotilla doctor` would from this node.
pub(super) async fn run_doctor(host: Host) -> Result<ClusterDiagnosis, Failure> {
    let cluster: ClusterRoutingView = get_json(&host, "/v1/cluster").await?;
    let reader = TimedFetcher::new(NODE_TIMEOUT, move |address, path| {
        let host = host.clone();
        async move { host.look(&address, &path).await.map(Vec::from).map_err(describe_failure) }
    });
    let addresses: BTreeSet<String> = cluster.nodes.iter().map(|node| node.http.clone()).collect_set();
    let reports = join_all(cluster.nodes.iter().map(|node| fetch_report(&reader, node))).await;
    let survey = ClusterStatusReports { cluster, reports };
    if survey.statuses().next().is_none() {
        return Err("no node reports its status".into());
    }
    Ok(examine_cluster(&reader, &survey, &addresses, LAG_ENTRIES_MIN).await)
}

async fn fetch_report(reader: &TimedFetcher, node: &ClusterNodeAddress) -> NodeStatusReport {
    NodeStatusReport::new(Some(node.id), &node.http, reader.fetch_status(&node.http).await)
}

pub(crate) async fn get_json<T: DeserializeOwned>(host: &Host, path: &str) -> Result<T, Failure> {
    Ok(serde_json::from_slice(&host.client().get_from_any_node(path).await?)?)
}

/// Leaves out that the request had no effect: a read never has one.
fn describe_failure(error: client::Error) -> String {
    match error {
        error @ client::Error::Unavailable { .. } => error.explanation(),
        other => other.to_string(),
    }
}
