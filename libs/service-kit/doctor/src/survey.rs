//! The statuses of a cluster's nodes, from which every examination starts.

use cluster_health::ClusterHealth;
use cluster_health::status::{ClusterRoutingView, NodeStatus};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use serde::Serialize;
use service_cli::cause::RequestFailureCause;
use std::collections::BTreeMap;

/// The cluster, and one report for each of its nodes, by id.
pub struct ClusterStatusReports {
    /// Empty if no node knows it.
    pub cluster: ClusterRoutingView,
    /// Includes the nodes that did not answer.
    pub reports: Vec<NodeStatusReport>,
}

/// One node's status, or why there is none.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeStatusReport {
    /// The node's id, from its status or else from the cluster's map.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// Where the node was asked.
    pub address: String,
    /// Its answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<NodeStatus>,
    /// Why it did not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<RequestFailureCause>,
}

impl ClusterStatusReports {
    /// The health that the statuses show.
    pub fn health(&self) -> ClusterHealth {
        ClusterHealth::from_statuses(
            self.statuses(),
            self.cluster.groups.iter().map(|it| (it.id, &it.replicas[..])),
        )
    }

    /// The statuses of the nodes that answered.
    pub fn statuses(&self) -> impl Iterator<Item = &NodeStatus> {
        self.reports.iter().filter_map(|report| report.status.as_ref())
    }

    /// Calls `read` concurrently for each node that answered, and returns the results by node.
    pub async fn query_each_node<'a, T, F: Future<Output = Option<T>>>(
        &'a self,
        read: impl Fn(&'a str) -> F,
    ) -> BTreeMap<u64, T> {
        let reads = self.reports.iter().filter_map(|it| Some((it.status.as_ref()?.id, read(&it.address))));
        let (nodes, reads): (Vec<u64>, Vec<F>) = reads.unzip();
        nodes
            .into_iter()
            .zip(join_all(reads).await)
            .filter_map(|(node, found)| Some((node, found?)))
            .collect_map()
    }
}

impl NodeStatusReport {
    /// The report of the node at `address`, which the map lists as `id`.
    pub fn new(id: Option<u64>, address: &str, answer: Result<NodeStatus, RequestFailureCause>) -> Self {
        let address = address.to_owned();
        match answer {
            Ok(status) => Self { id: Some(status.id), address, status: Some(status), error: None },
            Err(error) => Self { id, address, status: None, error: Some(error) },
        }
    }
}
