//! How much of the node's memory its requests use: the estimate for admitting writes, and the metrics.

use crate::service::{MetricKind, MetricsText};
use access::{AccountUsage, RequestMemory};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// How long the allocator may take to return the memory of a request that has ended.
const RETURN_DELAY: Duration = Duration::from_secs(10);

/// Tells the memory of requests from the node's other overhead. A reservation is only an upper bound: counting all of it as
/// used would hide the growth of data. So requests get the blame for growth beside the data, as far as they have reserved it.
#[derive(Debug, Default)]
pub(super) struct RequestUsageEstimator {
    /// What is neither data nor requests.
    overhead_bytes: u64,
    /// The samples of reserved bytes within [`RETURN_DELAY`].
    recent: VecDeque<(Instant, u64)>,
}

impl RequestUsageEstimator {
    /// The bytes that requests use, given the usage beside the data and the most that was reserved since the last sample.
    pub(super) fn update(&mut self, now: Instant, beside_data: u64, reserved: u64) -> u64 {
        self.recent.retain(|(at, _)| now.saturating_duration_since(*at) < RETURN_DELAY);
        self.recent.push_back((now, reserved));
        let peak = self.recent.iter().fold(0, |peak, (_, reserved)| peak.max(*reserved));
        self.overhead_bytes = self.overhead_bytes.clamp(beside_data.saturating_sub(peak), beside_data);
        beside_data - self.overhead_bytes
    }
}

pub(crate) fn write_request_metrics(memory: &RequestMemory, page: &mut MetricsText) {
    let help = "The memory that requests in progress may reserve; it shrinks as data fills the node.";
    page.single("flotilla_request_memory_capacity_bytes", MetricKind::Gauge, help, memory.capacity());
    let accounts = memory.usage();
    let mut write = |name, kind, help, value: fn(&AccountUsage) -> u64| {
        page.family(name, kind, help);
        accounts.iter().for_each(|account| page.sample(name, &[("account", account.name)], value(account)));
    };
    let help = "Memory that requests in progress have reserved.";
    write("flotilla_request_memory_bytes", MetricKind::Gauge, help, |it| it.held as u64);
    let help = "Requests that wait for memory.";
    write("flotilla_request_memory_waiting", MetricKind::Gauge, help, |it| it.waiting as u64);
    let help = "Reservations of memory that were refused.";
    write("flotilla_request_memory_refusals_total", MetricKind::Counter, help, |it| it.refusals);
    let help = "Connections of slow clients that were closed to take their memory back.";
    write("flotilla_request_memory_evictions_total", MetricKind::Counter, help, |it| it.evictions);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests count with what they have both reserved and used, until the allocator has had time to return it.
    #[test]
    fn only_reserved_growth_counts() {
        let (mut estimator, start) = (RequestUsageEstimator::default(), Instant::now());
        for (second, beside_data, reserved, used) in [
            (0, 50, 0, 0),
            (1, 50, 100, 0),
            (2, 120, 100, 70),
            (3, 170, 100, 100),
            (4, 150, 0, 80),
            (20, 150, 0, 0),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(estimator.update(now, beside_data, reserved), used, "after {second} s");
        }
    }
}
