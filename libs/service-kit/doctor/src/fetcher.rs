//! Reads nodes through the caller's transport, with a time limit that a check can extend.

use cluster_health::NodeHttpFetcher;
use futures_util::future::BoxFuture;
use service_cli::cause::RequestFailureCause;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

type Transport = dyn Fn(String, String) -> BoxFuture<'static, Result<Vec<u8>, String>> + Send + Sync;

/// A [`NodeHttpFetcher`] with a timeout for each request.
#[derive(Clone)]
pub struct TimedFetcher {
    transport: Arc<Transport>,
    pub(crate) timeout: Duration,
}

impl TimedFetcher {
    /// `get` takes a node's address and a path, and returns the body of a successful response.
    pub fn new<F>(timeout: Duration, get: impl Fn(String, String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<u8>, String>> + Send + 'static,
    {
        Self { transport: Arc::new(move |address, path| Box::pin(get(address, path))), timeout }
    }

    pub(crate) fn extended_by(&self, time: Duration) -> Self {
        Self { timeout: self.timeout.saturating_add(time), ..self.clone() }
    }
}

impl NodeHttpFetcher for TimedFetcher {
    type Error = RequestFailureCause;

    async fn get_bytes(&self, address: &str, path: &str) -> Result<Vec<u8>, RequestFailureCause> {
        let response = timeout(self.timeout, (self.transport)(address.to_owned(), path.to_owned())).await;
        Ok(response.map_err(|_| "no answer in time".to_owned())??)
    }
}
