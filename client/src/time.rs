//! Cluster time: one clock for all nodes and clients, which no machine's wall clock can move.

use crate::post::senseless;
use crate::{Client, Error};
use futures_util::future::BoxFuture;
use proto::Code;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Where a node tells the cluster time.
const TIME_PATH: &str = "/v1/services/time";

/// Where a node of a build without cluster time tells its wall clock, which its services go by.
const STATUS_PATH: &str = "/v1/status";

/// A reading of the cluster's clock, in milliseconds.
///
/// Cluster time is the replicated time of leases. It starts at the Unix time of its first use, runs as monotonic clocks do,
/// and stands still while the cluster is down. A reading is an interval, usually a few milliseconds wide. Nothing expires
/// early if deadlines count from [`latest_ms`](Self::latest_ms) and are judged by [`has_passed`](Self::has_passed).
///
/// The time of day is [`wall_ms`](Self::wall_ms). It steps when most nodes' clocks do, so it must not measure durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterTime {
    earliest_ms: u64,
    latest_ms: u64,
    wall_offset_ms: i64,
}

/// Answers [`Client::time`] in place of a request to a node; the service host has a cache of its own.
pub trait TimeSource: fmt::Debug + Send + Sync + 'static {
    /// The time, if it is known without waiting.
    fn cached(&self) -> Option<ClusterTime>;

    /// The time by a reading that begins after this call.
    fn fetch(&self) -> BoxFuture<'_, Result<ClusterTime, Error>>;
}

impl ClusterTime {
    /// A time between two bounds, to which `wall_offset_ms` is added for the time of day.
    pub fn new(earliest_ms: u64, latest_ms: u64, wall_offset_ms: i64) -> Self {
        Self { earliest_ms, latest_ms: latest_ms.max(earliest_ms), wall_offset_ms }
    }

    /// A time without uncertainty that is also the time of day.
    pub fn exactly(ms: u64) -> Self {
        Self::new(ms, ms, 0)
    }

    /// Cluster time is at least this.
    pub fn earliest_ms(self) -> u64 {
        self.earliest_ms
    }

    /// Cluster time was at most this when it was read.
    pub fn latest_ms(self) -> u64 {
        self.latest_ms
    }

    /// Whether cluster time has certainly reached `deadline_ms`.
    pub fn has_passed(self, deadline_ms: u64) -> bool {
        self.earliest_ms >= deadline_ms
    }

    /// The Unix time that most nodes agree on.
    pub fn wall_ms(self) -> u64 {
        self.to_wall_ms(self.earliest_ms)
    }

    /// The Unix time minus the cluster time.
    pub fn wall_offset_ms(self) -> i64 {
        self.wall_offset_ms
    }

    /// The Unix time of a cluster time.
    pub fn to_wall_ms(self, cluster_ms: u64) -> u64 {
        cluster_ms.saturating_add_signed(self.wall_offset_ms)
    }

    /// The cluster time of a Unix time.
    pub fn to_cluster_ms(self, wall_ms: u64) -> u64 {
        wall_ms.saturating_add_signed(self.wall_offset_ms.saturating_neg())
    }

    /// This reading, `elapsed` later.
    #[must_use]
    pub fn advanced_by(self, elapsed: Duration) -> Self {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let later = |ms: u64| ms.saturating_add(elapsed_ms);
        Self::new(later(self.earliest_ms), later(self.latest_ms), self.wall_offset_ms)
    }
}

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
        let latest_ms = time.advanced_by(sent.elapsed() + Duration::from_millis(1)).latest_ms;
        Ok(ClusterTime::new(time.earliest_ms, latest_ms, time.wall_offset_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A deadline has passed only once the lower bound has reached it, and conversions are each other's inverse.
    #[test]
    fn deadlines_are_judged_by_the_lower_bound() {
        let time = ClusterTime::new(1_000, 1_010, -300);
        assert!(time.has_passed(1_000) && !time.has_passed(1_001));
        assert!(time.advanced_by(Duration::from_millis(10)).has_passed(time.latest_ms()));
        assert_eq!((time.wall_ms(), time.to_cluster_ms(700), time.to_wall_ms(100)), (700, 1_000, 0));
    }
}
