//! The table of `flotilla status` that shows who holds the nodes' memory for requests.

use cluster_health::ScrapedMetrics;
use serde::Serialize;
use service_cli::terminal::{format_bytes, format_table};
use std::collections::BTreeMap;

/// One node's memory for requests.
#[derive(Debug, Serialize)]
pub(super) struct RequestMemoryStatus {
    capacity_bytes: u64,
    /// Without those whose figures are all 0.
    accounts: BTreeMap<String, AccountStatus>,
}

#[derive(Debug, Default, Serialize)]
struct AccountStatus {
    bytes: u64,
    waiting: u64,
    refusals: u64,
    evictions: u64,
}

impl RequestMemoryStatus {
    /// `None` for a node of an earlier release.
    pub(super) fn from_metrics(page: &ScrapedMetrics) -> Option<Self> {
        let capacity_bytes = page.sum_series("flotilla_request_memory_capacity_bytes")? as u64;
        let mut accounts = BTreeMap::new();
        let mut read = |name, field: fn(&mut AccountStatus) -> &mut u64| {
            for sample in page.samples_named(name).filter(|sample| sample.value > 0.0) {
                *field(accounts.entry(sample.label("account").to_owned()).or_default()) = sample.value as u64;
            }
        };
        read("flotilla_request_memory_bytes", |it| &mut it.bytes);
        read("flotilla_request_memory_waiting", |it| &mut it.waiting);
        read("flotilla_request_memory_refusals_total", |it| &mut it.refusals);
        read("flotilla_request_memory_evictions_total", |it| &mut it.evictions);
        Some(Self { capacity_bytes, accounts })
    }
}

/// A blank line and the table; empty if no account has anything to show.
pub(super) fn to_text(nodes: &BTreeMap<u64, RequestMemoryStatus>) -> String {
    let rows = Vec::from_iter(nodes.iter().flat_map(|(node, memory)| {
        memory.accounts.iter().map(move |(name, account)| {
            let sizes = [account.bytes, memory.capacity_bytes].map(format_bytes);
            let counts =
                [account.waiting, account.refusals, account.evictions].map(|count| count.to_string());
            Vec::from_iter([name.clone(), format!("n{node}")].into_iter().chain(sizes).chain(counts))
        })
    }));
    let header = ["REQUEST MEMORY", "NODE", "HELD", "BUDGET", "WAITING", "REFUSED", "EVICTED"];
    if rows.is_empty() { String::new() } else { format!("\n{}", format_table(&header, rows.into_iter())) }
}
