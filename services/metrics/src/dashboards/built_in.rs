//! The dashboard of flotilla's own metrics. It is not stored, so it exists from the start and follows each release.
//!
//! It avoids the metrics that have a series for each shard or status: a month of those exceeds what a query may read.

use super::model::{Dashboard, DashboardPanel, PanelUnit};

pub(super) const BUILT_IN_NAME: &str = "flotilla";

pub(crate) fn built_in_dashboard() -> Dashboard {
    use PanelUnit::{Bytes, BytesPerSecond, PerSecond, Ratio, Seconds};
    let own = |metric: &str| format!(r#"{metric}{{job="flotilla"}}"#);
    let rate = |metric: &str| format!("rate({}[$__rate_interval])", own(metric));
    let node_rate = |metric: &str| format!("sum by (instance) ({})", rate(metric));
    let syncs = format!("histogram_quantile(0.99, {})", rate("flotilla_log_sync_seconds_bucket"));
    let lag = format!("max by (instance) ({})", own("flotilla_group_lag_seconds"));
    let panels = [
        ("HTTP requests", PerSecond, node_rate("flotilla_http_request_seconds_count")),
        ("Raft entries appended", PerSecond, rate("flotilla_log_entries_total")),
        ("CPU, in percent of a core", Ratio, rate("process_cpu_seconds_total")),
        ("Memory of the process", Bytes, own("process_resident_memory_bytes")),
        ("Log syncs, p99", Seconds, syncs),
        ("Replica lag", Seconds, lag),
        ("Traffic to other nodes", BytesPerSecond, node_rate("flotilla_lane_bytes_sent_total")),
        ("Free disk space", Bytes, own("flotilla_disk_room_bytes")),
    ];
    let to_panel = |(title, unit, query): (&str, PanelUnit, String)| DashboardPanel {
        title: title.to_owned(),
        queries: vec![query],
        unit: Some(unit),
    };
    Dashboard { title: BUILT_IN_NAME.to_owned(), panels: panels.map(to_panel).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its queries parse, and a copy of it can be saved.
    #[test]
    fn it_is_valid() {
        assert_eq!(built_in_dashboard().validate(), Ok(()));
    }
}
