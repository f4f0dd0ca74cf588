//! The table of `flotilla status` that shows where the nodes' values are.

use cluster_health::ValueStorageStatus;
use service_cli::terminal::{format_bytes, format_table};
use std::collections::BTreeMap;

/// A blank line, the table and any damage; empty while no node has a value on disk.
pub(super) fn to_text(nodes: &BTreeMap<u64, ValueStorageStatus>) -> String {
    if !nodes.values().any(ValueStorageStatus::is_in_use) {
        return String::new();
    }
    let rows = nodes.iter().map(|(node, values)| {
        vec![
            format!("n{node}"),
            format_bytes(values.memory_bytes),
            values.memory_limit_bytes.map_or_else(|| "-".into(), format_bytes),
            format_bytes(values.cold_bytes),
            format_bytes(values.file_bytes),
            values.format_hit_rate().unwrap_or_else(|| "-".into()),
        ]
    });
    let header = ["VALUES", "IN MEMORY", "LIMIT", "ONLY ON DISK", "FILES", "HIT RATE"];
    let damage = nodes.iter().filter_map(|(node, values)| {
        values.damage().map(|damage| format!("n{node} has {}: {}\n", damage.what, damage.advice))
    });
    format!("\n{}{}", format_table(&header, rows), String::from_iter(damage))
}
