//! Reads the cluster time: from the client's time source, or by a request to any node.

use crate::failover::Retry;
use crate::fault::Fault;
use crate::lane::Lane;
use crate::{Client, ClusterTime, Error};
use proto::Code;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Where a node tells the cluster time.
const TIME_PATH: &str = "/v1/services/time";

/// Where a node of a build without cluster time tells its wall clock, which its services go by.
const STATUS_PATH: &str = "/v1/status";

impl Client {
    /// The cluster's time, whatever this machine's clock says. It costs one request; services within a node read a cache.
    ///
    /// # Errors
    /// [`Error::Unavailable`] where no node reaches a quorum in time, [`Error::Rejected`] where the token is refused.
    pub async fn time(&self) -> Result<ClusterTime, Error> {
        match self.options.time_source.as_ref().and_then(|source| source.cached()) {
            Some(time) => Ok(time),
            None => self.fresh_time().await,
        }
    }

    /// The same without a cache, for the start of a deadline. A cache lags after a suspension that none of its machine's clocks
    /// shows: that only delays what is judged by it, but would shorten what is stamped with it.
    ///
    /// # Errors
    /// As [`time`](Self::time).
    pub async fn fresh_time(&self) -> Result<ClusterTime, Error> {
        let fetch = match &self.options.time_source {
            Some(source) => source.fetch(),
            None => Box::pin(self.request_time()),
        };
        let late = || Error::unavailable("the cluster time is not known");
        timeout_at(self.options.until(), fetch).await.map_err(|_| late())?
    }

    async fn request_time(&self) -> Result<ClusterTime, Error> {
        #[derive(Deserialize)]
        struct Status {
            clock_ms: u64,
        }
        let (sent, time) = match self.get_timed(TIME_PATH).await {
            Err(Error::Rejected { code: Code::NotFound, .. }) => {
                let (sent, Status { clock_ms }) = self.get_timed(STATUS_PATH).await?;
                (sent, ClusterTime::exactly(clock_ms))
            }
            answer => answer?,
        };
        // The node may have read its clock as soon as the request was sent.
        let latest_ms = time.advanced_by(sent.elapsed() + Duration::from_millis(1)).latest_ms();
        Ok(ClusterTime::new(time.earliest_ms(), latest_ms, time.wall_offset_ms()))
    }

    /// When the attempt that succeeded was sent, and its JSON answer.
    async fn get_timed<T: DeserializeOwned>(&self, path: &str) -> Result<(Instant, T), Error> {
        let deadline = self.options.until();
        let attempt = |lane: Arc<Lane>| async move {
            let timing = self.start_attempt(&lane, Retry::Harmless, deadline).await?;
            let (sent, body) = (Instant::now(), lane.send_http(path, None, None, timing).await?);
            Ok((sent, serde_json::from_slice(&body).map_err(Fault::malformed)?))
        };
        self.failover(Retry::Harmless, deadline, attempt).await
    }
}
