//! Asks nodes which cluster they belong to. Earlier releases do not say.

use crate::commands::admin::{self, AdminConnectionArgs, AdminRequest};
use kvserver::service::ClusterIdentityJson;
use service_cli::nodes::REQUEST_TIMEOUT;
use service_cli::{Failure, NodesFlag};

/// The cluster's id according to the first reachable node.
///
/// # Errors
/// If no node answers.
pub(crate) async fn fetch_cluster_id(nodes: &NodesFlag) -> Result<Option<String>, Failure> {
    let args = AdminConnectionArgs::for_nodes(nodes.clone(), REQUEST_TIMEOUT);
    let identity = admin::get_if_served(&args, AdminRequest::new_get(ClusterIdentityJson::PATH)).await?;
    Ok(identity.and_then(|identity: ClusterIdentityJson| identity.cluster_id))
}
