//! The cluster time for the lanes. One group keeps it, and while that group is down, only the commands that set or meet a
//! deadline may fail. The others get an estimate, which serves for collections' ids and garbage collection markers.

use crate::outage::OutageDetector;
use client::{ClusterTime, Error};
use futures_util::FutureExt;
use parking_lot::Mutex;
use service_host::Host;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The last reading, and when it was taken.
#[derive(Debug, Default)]
pub(super) struct LaneClock(Mutex<Option<(ClusterTime, Instant)>>);

/// The time of one evaluation.
#[derive(Clone, Copy, Debug)]
pub(super) struct LaneTime {
    /// An estimate is 0 if this node has never known the time.
    pub(super) time: ClusterTime,
    pub(super) is_estimate: bool,
}

impl LaneClock {
    /// Reads the time, waiting at most for `limit`, and not at all during an outage.
    pub(super) async fn read(
        &self,
        host: &Host,
        outage: &OutageDetector,
        limit: Duration,
    ) -> Result<LaneTime, Error> {
        let mut reading = host.cluster_time().now_or_never();
        if reading.is_none() && !outage.is_suspected() {
            reading = timeout(limit, host.cluster_time()).await.ok();
            if reading.is_none() {
                outage.record_stall();
            }
        }
        let mut last = self.0.lock();
        match reading {
            Some(Ok(time)) => {
                *last = Some((time, Instant::now()));
                Ok(LaneTime { time, is_estimate: false })
            }
            None | Some(Err(Error::Unavailable { .. })) => {
                let time =
                    last.map_or(ClusterTime::from_exact_ms(0), |(time, at)| time.advanced_by(at.elapsed()));
                Ok(LaneTime { time, is_estimate: true })
            }
            Some(Err(error)) => Err(error),
        }
    }
}
