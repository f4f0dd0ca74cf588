//! Calls of HTTP routes that are no operations of the store: a node's status, and the routes of services.

use crate::failover::Retry;
use crate::fault::Fault;
use crate::lane::Timing;
use crate::{Client, Error};
use bytes::Bytes;
use proto::Code;
use std::time::Duration;

impl Client {
    /// What the node at `address` answers to a `GET` of `path`, as in `/v1/status`. Only nodes of the cluster are asked.
    ///
    /// # Errors
    /// [`Error::Rejected`] where no node is at `address` or it refuses, [`Error::Unavailable`] where it does not answer.
    pub async fn look(&self, address: &str, path: &str) -> Result<Bytes, Error> {
        check_path(path)?;
        self.within_deadline(async {
            let lane = self.core.directory.lane_at(address).await?;
            let timing = Timing::new(self.core.shared.answer_timeout(), Duration::ZERO, None);
            lane.send_http(path, None, None, timing).await.map_err(Fault::into_error)
        })
        .await
    }

    /// What any node answers to a `GET` of `path`. A node that hangs, fails or does not serve the path is passed over.
    ///
    /// # Errors
    /// [`Error::Rejected`] where a node refuses or none serves the path, [`Error::Unavailable`] where none answers.
    pub async fn look_anywhere(&self, path: &str) -> Result<Bytes, Error> {
        check_path(path)?;
        self.within_deadline(self.send_http(path, None, Retry::EachNodeOnce)).await
    }

    /// Posts a message of flotilla's own programs to `path` of any node, and to another where one does not answer: it must do
    /// no harm to say it twice.
    ///
    /// # Errors
    /// [`Error::Rejected`] where a node refuses it for good, [`Error::NotFound`] where nodes do not know the
    /// path, [`Error::Indeterminate`] where none has answered in time, and [`Error::Unavailable`] where none
    /// has even got it.
    pub async fn post(&self, path: &'static str, message: Bytes) -> Result<Bytes, Error> {
        match self.send_http(path, Some(message), Retry::Idempotent).await {
            Err(Error::Rejected { code: Code::NotFound, .. }) => Err(Error::NotFound),
            answered => answered,
        }
    }

    /// Sends a `POST` if there is a body, else a `GET`, to any node. Only a `POST` is a part of the client's trace.
    pub(crate) async fn send_http(
        &self,
        path: &str,
        body: Option<Bytes>,
        retry: Retry,
    ) -> Result<Bytes, Error> {
        let (deadline, body) = (self.options.until(), &body);
        self.failover(retry, deadline, |lane| async move {
            let timing = self.start_attempt(&lane, retry, deadline).await?;
            lane.send_http(path, body.clone(), body.as_ref().and_then(|_| self.options.trace()), timing).await
        })
        .await
    }
}

/// Refuses a path that could change the host of a URL.
fn check_path(path: &str) -> Result<(), Error> {
    match path.starts_with('/') {
        true => Ok(()),
        false => Err(Error::rejected(Code::BadRequest, format!("path must start with a slash: {path}"))),
    }
}
