//! How an operation reaches a cluster. The caller owns the addresses, the credentials, and the advice for when they are wrong.

use crate::error::Error;
use crate::observer::Observer;
use client::Client;
use futures_util::future::LocalBoxFuture;
use reqwest::Method;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// What every operation on a running cluster needs from its caller.
#[derive(Clone)]
pub struct Context {
    /// Reaches the cluster.
    pub connector: Arc<dyn Connector>,
    /// Receives progress, warnings and questions.
    pub observer: Arc<dyn Observer>,
}

/// A client that no limit or access mode applies to, and that an offline cluster serves: it has an admin's token, or else nodes believe its marks.
pub(crate) async fn connect_unlimited(context: &Context, timeout: Duration) -> Result<Client, Error> {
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
    fn client_config(&self, timeout: Duration) -> Result<client::Config, Error>;

    /// Connects such a client.
    fn connect(&self, timeout: Duration) -> LocalBoxFuture<'_, Result<Client, Error>>;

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
    ) -> LocalBoxFuture<'a, Result<AdminReply, Error>>;

    /// Waits until the first reachable node has the controller's latest map, and returns its epoch.
    fn fetch_latest_epoch<'a>(&'a self, options: &'a AdminOptions) -> LocalBoxFuture<'a, Result<u64, Error>>;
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
    /// The node's release lacks the route.
    UnknownRoute(Error),
    /// The call needs a finished upgrade.
    LevelTooLow(Error),
}

impl AdminCall {
    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self { method: Method::GET, path: path.into(), parameter: None, body: None }
    }

    pub(crate) fn post(path: impl Into<String>, body: Value) -> Self {
        Self { method: Method::POST, body: Some(body), ..Self::get(path) }
    }

    pub(crate) fn put(path: impl Into<String>, body: Value) -> Self {
        Self { method: Method::PUT, body: Some(body), ..Self::get(path) }
    }

    pub(crate) fn delete(path: impl Into<String>) -> Self {
        Self { method: Method::DELETE, ..Self::get(path) }
    }
}
