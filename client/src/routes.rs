//! Calls to HTTP routes other than store operations: a node's status, and the routes of services.

use crate::failover::RetryAndTimeoutPolicy;
use crate::fault::AttemptFailure;
use crate::lane::AttemptTimeouts;
use crate::{Client, Error};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::Code;
use std::time::Duration;

impl Client {
    /// Sends a `GET` of `path`, such as `/v1/status`, to the node at `address` and returns the body. The address must belong
    /// to the cluster.
    ///
    /// # Errors
    /// [`Error::Rejected`] if no node has that address or the node rejects the request; [`Error::Unavailable`] if it does
    /// not respond.
    pub async fn look(&self, address: &str, path: &str) -> Result<Bytes, Error> {
        check_path_keeps_host(path)?;
        self.within_deadline(async {
            let lane = self.core.directory.queue_for_address(address).await?;
            let timing = AttemptTimeouts::new(self.core.shared.answer_timeout(), Duration::ZERO, None);
            lane.call_http_route(path, None, None, timing).await.map_err(AttemptFailure::into_error)
        })
        .await
    }

    /// The addresses that [`look`](Self::look) takes: the nodes' own, then the other seeds, such as the near end of a tunnel.
    #[doc(hidden)]
    pub fn known_addresses(&self) -> Vec<String> {
        self.core.directory.known_addresses()
    }

    /// Sends a `GET` of `path` to any node and returns the body. Skips nodes that hang, fail or do not serve the path.
    ///
    /// # Errors
    /// [`Error::Rejected`] if a node rejects the request or none serves the path; [`Error::Unavailable`] if none responds.
    pub async fn get_from_any_node(&self, path: &str) -> Result<Bytes, Error> {
        check_path_keeps_host(path)?;
        self.within_deadline(self.send_http(path, None, RetryAndTimeoutPolicy::EachNodeOnce)).await
    }

    /// Posts an internal flotilla message to `path` on any node, failing over if the node does not respond. The message must
    /// be idempotent.
    ///
    /// # Errors
    /// [`Error::Rejected`] if a node rejects it permanently, [`Error::NotFound`] if no node serves the path,
    /// [`Error::Indeterminate`] if none responded in time, [`Error::Unavailable`] if none received it.
    pub async fn post(&self, path: &'static str, message: Bytes) -> Result<Bytes, Error> {
        match self.send_http(path, Some(message), RetryAndTimeoutPolicy::Idempotent).await {
            Err(Error::Rejected { code: Code::NotFound, .. }) => Err(Error::NotFound),
            answered => answered,
        }
    }

    /// Sends a `POST` if there is a body, else a `GET`, to any node. Only a `POST` is a part of the client's trace.
    pub(crate) fn send_http<'a>(
        &'a self,
        path: &'a str,
        body: Option<Bytes>,
        retry: RetryAndTimeoutPolicy,
    ) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(async move {
            let (deadline, body) = (self.options.deadline_from_now(), &body);
            self.run_with_failover(retry, deadline, |lane| async move {
                let timing = self.prepare_attempt_timing(&lane, retry, deadline).await?;
                lane.call_http_route(
                    path,
                    body.clone(),
                    body.as_ref().and_then(|_| self.options.trace()),
                    timing,
                )
                .await
            })
            .await
        })
    }
}

/// Refuses a path that could change the host of a URL.
fn check_path_keeps_host(path: &str) -> Result<(), Error> {
    match path.starts_with('/') {
        true => Ok(()),
        false => Err(Error::rejected(Code::BadRequest, format!("path must start with a slash: {path}"))),
    }
}
