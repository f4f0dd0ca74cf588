//! Estimates the arrival time of datagrams that may have waited in the socket while this process was paused.
//!
//! A datagram carries no time of arrival. For a moment after a pause, each one therefore counts as having arrived when the pause
//! began. That bound decides whether a heartbeat is still valid, and must never shorten a member's TTL.

use std::time::Duration;
use tokio::time::Instant;

/// How long after a pause datagrams count as old. The endpoint empties its socket in far less.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// The host reports only longer pauses. If the monotonic clock shows less, it stood still and the pause's length is unknown.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// When a datagram arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatagramArrivalTime {
    /// When this process read it.
    pub(crate) read_at: Instant,
    /// It arrived no earlier than this; `None` if there is no bound.
    pub(crate) earliest: Option<Instant>,
    /// The host's pause count when it was read.
    pub(crate) pauses: u64,
}

/// Timestamps datagrams, allowing for the time that they may have waited during a process pause.
#[derive(Debug)]
pub(crate) struct DatagramTimestamper {
    pauses: u64,
    /// The process ran at this time, before any pause that `pauses` does not count.
    last_running: Instant,
    /// Datagrams that are read before this count as having arrived at `paused_at`.
    drained_at: Instant,
    paused_at: Option<Instant>,
}

impl DatagramTimestamper {
    pub(crate) fn new(pauses: u64) -> Self {
        let now = Instant::now();
        Self { pauses, last_running: now, drained_at: now, paused_at: None }
    }

    /// Records that the process is running, and timestamps a datagram that is read now. The clock is read on both sides of
    /// `pause_count`, since a pause can fall between any two lines.
    pub(crate) fn timestamp_datagram(&mut self, pause_count: impl FnOnce() -> u64) -> DatagramArrivalTime {
        let (before, pauses, after) = (Instant::now(), pause_count(), Instant::now());
        if pauses != self.pauses {
            if after - self.last_running < PAUSE_MIN {
                self.paused_at = None;
            } else if self.last_running >= self.drained_at {
                self.paused_at = Some(self.last_running);
            }
            (self.pauses, self.drained_at) = (pauses, after + DRAIN_TIME);
        }
        self.last_running = before;
        let earliest = if before < self.drained_at { self.paused_at } else { Some(before) };
        DatagramArrivalTime { read_at: before, earliest, pauses }
    }

    /// How long a heartbeat is certainly still valid; `None` if its `ttl` may have passed. That includes every heartbeat
    /// read before the last pause was counted: the host may count a pause only after the socket has been emptied.
    pub(crate) fn time_left(
        &mut self,
        arrival: DatagramArrivalTime,
        ttl: Duration,
        pause_count: impl FnOnce() -> u64,
    ) -> Option<Duration> {
        self.timestamp_datagram(pause_count);
        let earliest = arrival.earliest.filter(|_| arrival.pauses == self.pauses)?;
        ttl.checked_sub(earliest.elapsed())
    }
}

impl DatagramArrivalTime {
    /// Whether the datagram may have waited through a pause.
    pub(crate) fn is_delayed(&self) -> bool {
        self.earliest != Some(self.read_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const TTL: Duration = Duration::from_secs(10);

    /// A heartbeat that is read right after a pause is as old as the pause, and one read before it is not valid.
    #[tokio::test(start_paused = true)]
    async fn heartbeats_age_with_a_pause() {
        let mut backlog = DatagramTimestamper::new(0);
        let queued = backlog.timestamp_datagram(|| 0);
        advance(Duration::from_secs(3)).await;
        let waited = backlog.timestamp_datagram(|| 1);
        assert_eq!((queued.is_delayed(), waited.is_delayed()), (false, true));
        assert_eq!(backlog.time_left(waited, TTL, || 1), Some(Duration::from_secs(7)));
        assert_eq!(backlog.time_left(queued, TTL, || 1), None);
        // A second pause begins before the socket is empty.
        advance(Duration::from_secs(8)).await;
        let waited = backlog.timestamp_datagram(|| 2);
        assert_eq!(backlog.time_left(waited, TTL, || 2), None);
        advance(DRAIN_TIME).await;
        let fresh = backlog.timestamp_datagram(|| 2);
        assert_eq!(backlog.time_left(fresh, TTL, || 2), Some(TTL));
    }

    /// After a pause in which the monotonic clock stood still, no earlier heartbeat counts as valid.
    #[tokio::test(start_paused = true)]
    async fn a_pause_of_unknown_length_ends_all_heartbeats() {
        let mut backlog = DatagramTimestamper::new(0);
        let (queued, waited) = (backlog.timestamp_datagram(|| 0), backlog.timestamp_datagram(|| 1));
        assert_eq!([queued, waited].map(|arrival| backlog.time_left(arrival, TTL, || 1)), [None, None]);
    }
}
