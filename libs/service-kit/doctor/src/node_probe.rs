//! Reads what the checks need of one node, beyond its status.

use crate::fetcher::TimedFetcher;
use cluster_health::status::{ClusterRoutingView, RequestByteLimits};
use cluster_health::{NodeHttpFetcher, ScrapedMetrics};
use service_cli::arguments::to_millis;
use tokio::time::Instant;

/// Clock samples per node; the fastest response is the most accurate.
const CLOCK_SAMPLES: usize = 3;

/// A node's clock offset from a reference that all nodes share, with its error bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MeasuredClockOffset {
    pub(crate) ms: i64,
    pub(crate) within_ms: i64,
}

/// A node's data beyond its status.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeDiagnosticData {
    /// `None` if the node reports no time.
    pub(crate) clock: Option<MeasuredClockOffset>,
    pub(crate) has_metrics: bool,
    pub(crate) metrics: ScrapedMetrics,
    pub(crate) limits: Option<RequestByteLimits>,
}

/// Reads a node's metrics, limits and clock offset. The reference is a clock that started at `origin`.
pub(crate) async fn probe_node(reader: &TimedFetcher, address: &str, origin: Instant) -> NodeDiagnosticData {
    let metrics = reader.fetch_metrics(address).await;
    let limits =
        reader.get_json::<ClusterRoutingView>(address, "/v1/cluster").await.ok().map(|view| view.limits);
    let mut clock: Option<MeasuredClockOffset> = None;
    for _ in 0..CLOCK_SAMPLES {
        let before = to_millis(origin.elapsed());
        let Ok(status) = reader.fetch_status(address).await else { continue };
        let looked = estimate_clock_offset(before, status.clock_ms, to_millis(origin.elapsed()));
        clock = clock.into_iter().chain(looked).min_by_key(|ahead| ahead.within_ms);
    }
    NodeDiagnosticData { clock, has_metrics: metrics.is_some(), metrics: metrics.unwrap_or_default(), limits }
}

/// The offset of a clock that read `reported` between the local times `before` and `after`; `None` if the node reported no time.
fn estimate_clock_offset(before: u64, reported: u64, after: u64) -> Option<MeasuredClockOffset> {
    let [before, reported_ms, after] =
        [before, reported, after].map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
    let took = after.saturating_sub(before).max(0);
    // Both clocks round to milliseconds.
    let within_ms = took / 2 + 1;
    (reported > 0).then(|| MeasuredClockOffset {
        ms: reported_ms.saturating_sub(before).saturating_sub(took / 2),
        within_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock is compared with the midpoint of the request.
    #[test]
    fn clocks() {
        assert_eq!(
            estimate_clock_offset(1_000, 1_010, 1_020),
            Some(MeasuredClockOffset { ms: 0, within_ms: 11 })
        );
        assert_eq!(
            estimate_clock_offset(1_000, 500, 1_000),
            Some(MeasuredClockOffset { ms: -500, within_ms: 1 })
        );
        assert_eq!(estimate_clock_offset(1_000, 0, 1_020), None);
    }
}
