//! Lets the services read their own node's state.

use kvserver::NodeApi;
use kvserver::service::MetricsText;
use proto::{GroupId, NodeId};
use service_host::NodeInspector;
use std::sync::Arc;

pub(super) struct NodeApiInspector(pub(super) Arc<dyn NodeApi>);

impl NodeInspector for NodeApiInspector {
    fn metrics_page(&self) -> String {
        let mut page = MetricsText::default();
        self.0.metrics(&mut page);
        page.into_string()
    }

    fn is_group_serving(&self, group: GroupId) -> bool {
        self.0.cluster().groups.iter().any(|view| view.id == group.0 && view.serving)
    }

    fn full_nodes(&self, group: GroupId) -> Option<Vec<NodeId>> {
        self.0.full_nodes(group)
    }
}
