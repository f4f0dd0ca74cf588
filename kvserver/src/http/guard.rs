//! The check of host and origin for ports beside the node's own that speak HTTP.

use crate::http::config::Config;
use crate::http::origin::{Origins, Stranger};
use crate::service::Service;
use http_routes::Problem;
use hyper::http::request::Parts;
use std::fmt;
use std::sync::Arc;
use tokio::task::spawn_blocking;

/// Refuses what a browser may have been misused to send, as the node's own port does.
pub struct Guard {
    origins: Arc<Origins>,
    node: Arc<dyn Service>,
}

impl Guard {
    /// By the hosts that `config` allows, and the cluster's as `node` knows it.
    pub fn new(config: &Config, node: Arc<dyn Service>) -> Self {
        let origins = Arc::new(Origins::new(config.allowed_hosts.clone(), &node.cluster()));
        Self { origins, node }
    }

    /// Whether a request with this head may be answered.
    ///
    /// # Errors
    /// Why not, for people.
    pub async fn admit(&self, head: &Parts) -> Result<(), String> {
        let refused = match self.origins.admit(head) {
            Ok(()) => return Ok(()),
            Err(Stranger::OtherHost(_)) => {
                // A node that joined since brought its name along. The node's locks may be held for long.
                let (origins, node) = (self.origins.clone(), self.node.clone());
                if spawn_blocking(move || origins.learn(&node.cluster())).await.is_err() {
                    return Err("the node does not tell its cluster's hosts".to_owned());
                }
                self.origins.admit(head)
            }
            refused => refused,
        };
        refused.map_err(|stranger| Problem::from(stranger).detail)
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&self.origins).finish()
    }
}
