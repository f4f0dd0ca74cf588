//! Reads what a node can answer only with the help of leaders. A node that is cut off cannot, and on slow links every node needs
//! longer than for its own status.

use super::survey::{ClusterStatusReports, ReqwestNodeFetcher};
use cluster_health::ScrapedMetrics;
use service_cli::Failure;
use std::collections::BTreeMap;
use std::time::Duration;

/// Enough for three reads in a row, each forwarded and then confirmed by a quorum.
const ROUND_TRIPS_PER_REQUEST: u32 = 6;

/// Whom to ask, and how long to wait.
pub(crate) struct QuorumReader {
    pub(crate) reader: ReqwestNodeFetcher,
    /// The nodes that answered the survey, those that are cut off last. Never empty.
    pub(crate) addresses: Vec<String>,
    pub(crate) timeout: Duration,
}

impl QuorumReader {
    /// Adds the round trips in the nodes' `metrics` to `timeout`.
    pub(crate) fn new<'a>(
        survey: &ClusterStatusReports,
        metrics: impl Iterator<Item = (u64, &'a ScrapedMetrics)>,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let metrics = BTreeMap::from_iter(metrics);
        let round_trips =
            metrics.values().flat_map(|page| page.samples_named("flotilla_peer_round_trip_seconds"));
        // That of a broken link is infinite.
        let slowest = round_trips.filter_map(|sample| Duration::try_from_secs_f64(sample.value).ok()).max();
        let timeout =
            timeout.saturating_add(slowest.unwrap_or_default().saturating_mul(ROUND_TRIPS_PER_REQUEST));
        let mut nodes = Vec::from_iter(
            survey.reports.iter().filter_map(|it| Some((it.status.as_ref()?.id, &it.address))),
        );
        nodes.sort_by_key(|(node, _)| metrics.get(node).is_some_and(|page| page.is_cut_off()));
        let addresses = nodes.into_iter().map(|(_, address)| address.clone()).collect();
        Ok(Self { reader: ReqwestNodeFetcher::with_timeout(timeout)?, addresses, timeout })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::survey::NodeStatusReport;
    use cluster_health::status::NodeStatus;

    /// A node that is cut off is asked last, and only a link that works prolongs the wait.
    #[test]
    fn links_decide_the_node_and_the_timeout() {
        let report = |id| NodeStatusReport {
            id: Some(id),
            address: format!("n{id}"),
            status: Some(NodeStatus { id, ..NodeStatus::default() }),
            error: None,
        };
        let survey =
            ClusterStatusReports { cluster: Default::default(), reports: (1..=3).map(report).collect() };
        let pages = [
            "flotilla_cut_off 1\nflotilla_peer_round_trip_seconds{peer=\"n2\"} +Inf\n",
            "flotilla_cut_off 0\nflotilla_peer_round_trip_seconds{peer=\"n3\"} 0.5\n",
        ];
        let pages = pages.map(ScrapedMetrics::parse_prometheus_text);
        let reader = QuorumReader::new(&survey, (1..).zip(&pages), Duration::from_secs(2)).expect("a client");
        assert_eq!(reader.addresses, ["n2", "n3", "n1"]);
        assert_eq!(reader.timeout, Duration::from_secs(5));
    }
}
