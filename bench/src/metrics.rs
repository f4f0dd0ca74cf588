//! Reads the nodes' log metrics: syncs and bytes written.

use anyhow::{Context, Result};

/// Log counters summed over all nodes, since each started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogCounters {
    pub(crate) syncs: u64,
    pub(crate) bytes: u64,
}

impl LogCounters {
    /// Of these nodes, each as `http://host:port`.
    ///
    /// # Errors
    /// A node does not respond or lacks a metric.
    pub(crate) async fn scrape(http: &reqwest::Client, nodes: &[String]) -> Result<Self> {
        let mut sum = Self::default();
        for node in nodes {
            let answer = http.get(format!("{node}/metrics")).send().await;
            let page = answer.and_then(reqwest::Response::error_for_status)?.text().await?;
            sum.syncs += parse_metric(&page, "flotilla_log_syncs_total")?;
            sum.bytes += parse_metric(&page, "flotilla_log_bytes_total")?;
        }
        Ok(sum)
    }

    /// The increase since `before`; an error if a counter decreased, as after a restart.
    pub(crate) fn since(self, before: Self) -> Result<Self> {
        let taken = || {
            let syncs = self.syncs.checked_sub(before.syncs)?;
            Some(Self { syncs, bytes: self.bytes.checked_sub(before.bytes)? })
        };
        taken().context("a server was restarted while it was measured: its counters went back")
    }
}

fn parse_metric(page: &str, name: &str) -> Result<u64> {
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let value = value.with_context(|| format!("metrics have no {name}"))?;
    value.parse().with_context(|| format!("metric {name} is no number: {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A metric is found under its whole name, and what is missing or damaged is named.
    #[test]
    fn pages() {
        let page = "# HELP a_total x\na_total_more 1\na_total 7\nb_total x\n";
        assert_eq!(parse_metric(page, "a_total").expect("it is there"), 7);
        for bad in ["b_total", "c_total"] {
            let error = parse_metric(page, bad).expect_err(bad);
            assert!(error.to_string().contains(bad), "{error}");
        }
    }

    /// Counters that went back are an error, no panic.
    #[test]
    fn restarts_are_told() {
        let before = LogCounters { syncs: 7, bytes: 70 };
        assert_eq!(before.since(LogCounters::default()).expect("counters grew"), before);
        assert!(LogCounters { syncs: 6, ..before }.since(before).is_err());
    }
}
