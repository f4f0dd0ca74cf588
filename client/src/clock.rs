//! Reads the cluster time: from the client's time source, or by a request to any node.

use crate::post::senseless;
use crate::{Client, ClusterTime, Error};
use proto::Code;
use serde::Deserialize;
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
        match self.parts().1.time_source.as_ref().and_then(|source| source.cached()) {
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
        let (_, terms) = self.parts();
        let fetch = match &terms.time_source {
            Some(source) => source.fetch(),
            None => Box::pin(self.request_time()),
        };
        let late = || Error::Unavailable { attempts: 1, last: "the cluster time is not known".to_owned() };
        timeout_at(terms.until(), fetch).await.map_err(|_| late())?
    }

    /// Asks one node after the other until one tells the time.
    async fn request_time(&self) -> Result<ClusterTime, Error> {
        let (core, terms) = self.parts();
        let deadline = terms.until();
        let mut attempts = 0;
        loop {
            attempts += 1;
            match self.request_time_once().await {
                Err(error) if error.retryable() && Instant::now() < deadline => {
                    core.pause(attempts, deadline).await;
                }
                answer => return answer,
            }
        }
    }

    async fn request_time_once(&self) -> Result<ClusterTime, Error> {
        #[derive(Deserialize)]
        struct Status {
            clock_ms: u64,
        }
        let (core, _) = self.parts();
        let get = async |path| core.directory.look_anywhere(path, core.shared.config.attempt_timeout).await;
        let sent = Instant::now();
        let time = match get(TIME_PATH).await {
            Ok(body) => serde_json::from_slice(&body).map_err(senseless)?,
            Err(Error::Rejected { code: Code::NotFound, .. }) => {
                let status: Status = serde_json::from_slice(&get(STATUS_PATH).await?).map_err(senseless)?;
                ClusterTime::exactly(status.clock_ms)
            }
            Err(error) => return Err(error),
        };
        // The node may have read its clock as soon as the request was sent.
        let latest_ms = time.advanced_by(sent.elapsed() + Duration::from_millis(1)).latest_ms();
        Ok(ClusterTime::new(time.earliest_ms(), latest_ms, time.wall_offset_ms()))
    }
}
