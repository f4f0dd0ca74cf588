//! Refuses the requests of clients while the cluster is [offline](proto::CLIENTS_PAUSE).
//!
//! They would take a key that is not loaded yet for missing, and the restore would skip one that they have created. Operators keep
//! the routes of the cluster itself. The nodes' own requests pass, and a restore marks its own like theirs. That mark is no
//! secret: it guards against accidents, and tokens still decide who may do what.

use crate::http::context::RequestContext;
use http_routes::RoutePermission;
use proto::{Code, Error, RESTORE_SPACE};

/// The reason that readiness and errors give.
const OFFLINE_REASON: &str =
    "the cluster is offline until its restore has finished; `flotilla doctor` says more";

/// The routes that any token may use, and that serve no data to clients.
const CLUSTER_PATHS: [&str; 3] = ["/v1/cluster", "/v1/backup", "/openapi.json"];

impl RequestContext<'_> {
    /// Fails if the cluster is offline, and this is a client's request for data.
    pub(super) fn require_online_for(&self, permission: RoutePermission) -> Result<(), Error> {
        if !self.server.service.is_offline() || self.claims_to_be_node() {
            return Ok(());
        }
        let is_for_data = match permission {
            RoutePermission::Public | RoutePermission::Open { .. } | RoutePermission::Cluster(_) => false,
            RoutePermission::Keys(_) | RoutePermission::Anything(_) => {
                let path = self.head.uri.path();
                self.space() != Some(RESTORE_SPACE) && !CLUSTER_PATHS.iter().any(|it| path.starts_with(it))
            }
            // The routes of services.
            _ => true,
        };
        if is_for_data { Err(offline_error()) } else { Ok(()) }
    }

    /// Fails if the cluster is offline, unless the caller wants to know whether this node can take part in the restore.
    pub(crate) fn require_online_for_readiness(&self) -> Result<(), Error> {
        let is_for_restore = self.head.headers.contains_key(proto::RESTORE_HEADER);
        if self.server.service.is_offline() && !is_for_restore { Err(offline_error()) } else { Ok(()) }
    }
}

fn offline_error() -> Error {
    Error::new(Code::Unavailable, OFFLINE_REASON)
}
