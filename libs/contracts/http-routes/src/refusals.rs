//! The refusal that all HTTP ports share, and the metrics of a node's refusals.

use crate::metrics::{MetricKind, MetricsText};
use common::refusals::{Refusal, RefusalKind, RefusalLog};

/// The cause for a request that fails the check of `Host` and `Origin` at the port `source`.
pub fn host_refusal(source: &'static str) -> Refusal<'static> {
    let (reason, remedy) =
        ("a request's host or origin is not allowed", "if the name is yours, list it in http.allowed_hosts");
    Refusal { kind: RefusalKind::HostName, source, reason, remedy }
}

/// Writes the metrics of `refusals`. Each kind has a series from the start, so an alert on its increase misses nothing.
pub fn write_refusal_metrics(refusals: &RefusalLog, page: &mut MetricsText) {
    let causes = refusals.summaries();
    let name = "flotilla_refusals_total";
    page.family(name, MetricKind::Counter, "Clients that the node has turned away, by what it refused.");
    for kind in RefusalKind::ALL {
        let count: u64 = causes.iter().filter(|it| it.kind == *kind).map(|it| it.count).sum();
        page.sample(name, &[("kind", kind.name())], count);
    }
    if causes.is_empty() {
        return;
    }
    let name = "flotilla_refusals_by_cause_total";
    page.family(name, MetricKind::Counter, "Refusals, by the port or budget and the reason.");
    for it in &causes {
        page.sample(
            name,
            &[("kind", it.kind.name()), ("source", it.source), ("reason", it.reason)],
            it.count,
        );
    }
    let name = "flotilla_refusal_age_seconds";
    page.family(name, MetricKind::Gauge, "Time since the last refusal of a cause, with its remedy.");
    for it in &causes {
        let labels = [
            ("kind", it.kind.name()),
            ("source", it.source),
            ("reason", it.reason),
            ("remedy", it.remedy.as_str()),
        ];
        page.sample(name, &labels, it.age.as_secs());
    }
}
