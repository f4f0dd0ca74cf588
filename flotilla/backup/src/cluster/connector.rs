//! How an operation reaches a cluster. The caller owns the addresses, the credentials, and the advice for when they are wrong.

use crate::error::{Error, Result};
use crate::observer::Observer;
use client::{Client, ClusterTopology};
use futures_util::future::LocalBoxFuture;
use reqwest::Method;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// The timeout of a request for which the options have none. It is long because a node may be starting.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// What every operation on a running cluster needs from its caller.
#[derive(Clone)]
pub struct Context {
    /// Reaches the cluster.
    pub connector: Arc<dyn Connector>,
    /// Receives progress, warnings and questions.
    pub observer: Arc<dyn Observer>,
    pub(super) options: AdminOptions,
    pub(crate) fence: Option<Arc<dyn AdminCallFence>>,
}

/// Decides whether a command may still change the controller's map.
pub(crate) trait AdminCallFence: Send + Sync {
    fn check(&self) -> LocalBoxFuture<'_, Result<()>>;
}

impl Context {
    /// Its admin calls go to the seeds.
    pub fn new(connector: Arc<dyn Connector>, observer: Arc<dyn Observer>) -> Self {
        let options = AdminOptions { nodes: None, timeout: DEFAULT_TIMEOUT, expected_epoch: None };
        Self { connector, observer, options, fence: None }
    }

    pub(crate) fn with_options(&self, options: AdminOptions) -> Self {
        Self { options, ..self.clone() }
    }

    /// Its admin calls try only these `nodes`, if any are given.
    pub(crate) fn with_timeout(&self, timeout: Duration, nodes: Option<Vec<String>>) -> Self {
        self.with_options(AdminOptions { nodes, timeout, expected_epoch: None })
    }

    /// For reads, and for the changes that follow the first.
    pub(crate) fn without_expected_epoch(&self) -> Self {
        self.with_options(AdminOptions { expected_epoch: None, ..self.options.clone() })
    }

    /// The seeds come first, since the others may be unreachable from here.
    pub(crate) fn node_addresses(&self, cluster: ClusterTopology) -> Result<Vec<String>> {
        let seeds = self.connector.client_config(DEFAULT_TIMEOUT)?.seeds;
        let others = cluster.nodes.into_iter().map(|node| node.http).filter(|node| !seeds.contains(node));
        Ok(seeds.iter().cloned().chain(others).collect())
    }
}

/// A client that no limit or access mode applies to, and that an offline cluster serves: it has an admin's token, or else nodes believe its marks.
pub(crate) async fn connect_unlimited(context: &Context, timeout: Duration) -> Result<Client> {
    let credentials = context
        .connector
        .connect(timeout)
        .await?
        .credentials()
        .clone()
        .mark_as_node_service()
        .mark_as_restore();
    Ok(Client::builder()
        .config(client::Config { credentials, ..context.connector.client_config(timeout)? })
        .connect()
        .await?)
}

/// Reaches one cluster.
pub trait Connector: Send + Sync {
    /// The seeds, the credentials and the other settings of a client with the deadline `timeout`.
    fn client_config(&self, timeout: Duration) -> Result<client::Config>;

    /// Connects such a client.
    fn connect(&self, timeout: Duration) -> LocalBoxFuture<'_, Result<Client>>;

    /// `nodes` with a ready one in front, if one answers within `timeout`.
    fn ready_node_first<'a>(
        &self,
        http: &'a reqwest::Client,
        nodes: Vec<String>,
        timeout: Duration,
    ) -> LocalBoxFuture<'a, Vec<String>>;

    /// Sends `call` to the first reachable node. It must not repeat a call that may have arrived.
    fn send<'a>(
        &'a self,
        options: &'a AdminOptions,
        call: &'a AdminCall,
    ) -> LocalBoxFuture<'a, Result<AdminReply>>;

    /// Waits until the first reachable node has the controller's latest map, and returns its epoch.
    fn fetch_latest_epoch<'a>(&'a self, options: &'a AdminOptions) -> LocalBoxFuture<'a, Result<u64>>;
}

/// How calls of admin routes are sent.
#[derive(Clone, Debug)]
pub struct AdminOptions {
    /// The nodes to try, as `host:port`; `None` for the seeds.
    pub nodes: Option<Vec<String>>,
    /// The timeout of one call.
    pub timeout: Duration,
    /// The cluster rejects a change unless its map is at this epoch.
    pub expected_epoch: Option<u64>,
}

/// A call of an admin route. It has no `Debug`, because its body may hold a secret.
pub struct AdminCall {
    /// The HTTP method.
    pub method: Method,
    /// The path, without a query.
    pub path: String,
    /// The name and value of a query parameter.
    pub parameter: Option<(&'static str, &'static str)>,
    /// The JSON body.
    pub body: Option<Value>,
}

/// The answers to a [`AdminCall`] with which an operation may continue. One that needs the route fails with the error.
pub enum AdminReply {
    /// The body of a successful response.
    Success(String),
    /// The node's release lacks the route, or the call needs a finished upgrade.
    Unsupported(Error),
}

impl AdminCall {
    pub(crate) fn new(method: Method, path: &str, body: Option<Value>) -> Self {
        Self { method, path: path.to_owned(), parameter: None, body }
    }
}

impl AdminReply {
    pub(super) fn into_body(self) -> Result<String> {
        match self {
            Self::Success(body) => Ok(body),
            Self::Unsupported(error) => Err(error),
        }
    }
}
