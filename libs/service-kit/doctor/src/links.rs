//! Finds broken and slow links between nodes, from each node's round trips to its peers.

use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use cluster_health::ScrapedMetrics;
use cluster_health::map::ControllerMapJson;
use common::btree::CollectBTree;
use std::collections::BTreeMap;

const BROKEN_ADVICE: &str = "let the nodes reach each other's peer_listen, both ways: check firewalls, port forwards and \
                             peer_advertise; if a round trip takes over a second, raise raft.election_timeout_ms_max \
                             and transport.connect_timeout_ms";

/// The problems of the links between the nodes that have metrics; none if all work.
pub(crate) fn check_links<'a>(
    metrics: impl Iterator<Item = (u64, &'a ScrapedMetrics)>,
    map: Option<&ControllerMapJson>,
) -> Vec<DoctorFinding> {
    let metrics: BTreeMap<u64, &ScrapedMetrics> = metrics.collect_map();
    // From caller and callee to seconds; infinite if the link is broken.
    let mut round_trips = BTreeMap::new();
    for (node, page) in &metrics {
        for sample in page.samples_named("flotilla_peer_round_trip_seconds") {
            let peer = sample.label("peer").trim_start_matches('n').parse::<u64>().ok();
            round_trips.extend(
                peer.filter(|peer| metrics.contains_key(peer)).map(|peer| ((*node, peer), sample.value)),
            );
        }
    }
    let limits = metrics.values().filter_map(|page| page.sum_series("flotilla_round_trip_limit_seconds"));
    let slow = check_slow_links(&round_trips, limits.fold(f64::INFINITY, f64::min));
    check_broken_links(&round_trips, map).into_iter().chain(slow).collect()
}

fn check_broken_links(
    round_trips: &BTreeMap<(u64, u64), f64>,
    map: Option<&ControllerMapJson>,
) -> Option<DoctorFinding> {
    let describe = |&(from, to): &(u64, u64)| {
        let view = map.and_then(|map| map.nodes.iter().find(|view| view.id == to));
        let address = view.map(|view| format!(" at {}", view.peer)).unwrap_or_default();
        match round_trips.get(&(to, from)).map(|back| back.is_finite()) {
            Some(true) => {
                Some(format!("n{from} cannot call n{to}{address}, although n{to} can call n{from}"))
            }
            Some(false) => (from < to).then(|| format!("n{from} and n{to} cannot call each other")),
            None => Some(format!("n{from} cannot call n{to}{address}")),
        }
    };
    let broken = round_trips.iter().filter(|(_, seconds)| seconds.is_infinite());
    let broken: Vec<String> = broken.filter_map(|(link, _)| describe(link)).collect();
    (!broken.is_empty())
        .then(|| DoctorFinding::new_bad("links", broken.join("; "), BROKEN_ADVICE, RepairPage::SLOW_LINKS))
}

fn check_slow_links(round_trips: &BTreeMap<(u64, u64), f64>, limit: f64) -> Option<DoctorFinding> {
    let finite = round_trips.iter().filter(|(_, seconds)| seconds.is_finite());
    let ((from, to), seconds) = finite.max_by(|(_, one), (_, other)| one.total_cmp(other))?;
    let saw = format!(
        "a round trip from n{from} to n{to} takes {:.0} ms, and the timeouts allow {:.0} ms",
        seconds * 1e3,
        limit * 1e3
    );
    let advice = format!(
        "check the link; if it is that slow for good, set raft.election_timeout_ms_max to {:.0} on every node",
        (seconds * 25.0).ceil() * 100.0
    );
    (*seconds > limit).then(|| DoctorFinding::new_warning("links", saw, advice, RepairPage::SLOW_LINKS))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is said if n1 and n2 measure these round trips to each other. Neither reaches n3, which has no metrics.
    fn findings(there: &str, back: &str) -> Vec<String> {
        let page = |(peer, seconds): (u64, &str)| {
            ScrapedMetrics::parse_prometheus_text(&format!(
                "flotilla_round_trip_limit_seconds 0.6\nflotilla_peer_round_trip_seconds{{peer=\"n{peer}\"}} {seconds}\n\
                 flotilla_peer_round_trip_seconds{{peer=\"n3\"}} +Inf\n"
            ))
        };
        let pages = [(2, there), (1, back)].map(page);
        let text = |found: DoctorFinding| format!("{}: {}", found.saw, found.advice.unwrap_or_default());
        check_links((1..).zip(&pages), None).into_iter().map(text).collect()
    }

    /// A broken link is named with its direction, and a slow one with the setting. A node that is down is no link's fault.
    #[test]
    fn links_are_named() {
        assert_eq!(findings("0.5", "0.5"), [""; 0]);
        for (there, back, expected) in [
            ("0.001", "+Inf", "n2 cannot call n1, although n1 can call n2: "),
            ("+Inf", "+Inf", "n1 and n2 cannot call each other: "),
            ("0.9", "0.8", "set raft.election_timeout_ms_max to 2300 "),
        ] {
            let found = findings(there, back);
            assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
        }
    }
}
