//! The nodes' chunk storage, as `flotilla status` shows it. A cluster without files shows none.

use cluster_doctor::{ChunkStorageByNode, chunk_storage_problems};
use cluster_health::ChunkStorageStatus;
use service_cli::terminal::{format_bytes, format_table};
use service_host::chunks::ReleasedBlobs;

/// A row for each node, then a line for each problem.
pub(super) fn to_text(nodes: &ChunkStorageByNode, released: Option<ReleasedBlobs>) -> String {
    let header = ["FILES ON", "CHUNKS", "BYTES", "FREE", "RE-REPLICATED", "PENDING"];
    let mut text = format_table(&header, nodes.iter().map(|(node, status)| table_row(*node, status)));
    text.extend(chunk_storage_problems(nodes, released).map(|(what, advice)| format!("{what}: {advice}\n")));
    text
}

fn table_row(node: u64, status: &ChunkStorageStatus) -> Vec<String> {
    let pending = [
        (status.missing_chunks, "to fetch"),
        (status.surplus_chunks, "to hand off"),
        (status.unchecked_slots, "slots to check"),
    ];
    let pending = pending.iter().filter(|(count, _)| *count > 0);
    let pending: Vec<String> = pending.map(|(count, what)| format!("{count} {what}")).collect();
    vec![
        format!("n{node}"),
        status.chunks.to_string(),
        format_bytes(status.bytes),
        format_bytes(status.free_bytes),
        format_bytes(status.repaired_bytes),
        if pending.is_empty() { "-".to_owned() } else { pending.join(", ") },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table shows what a node still has to copy, and problems follow it.
    #[test]
    fn progress_and_problems_are_shown() {
        let json = r#"{"1":{"chunks":3,"free_bytes":1073741824},
            "2":{"free_bytes":1024,"missing_chunks":3,"unchecked_slots":9,"corrupt_chunks":1,"generation":1}}"#;
        let text = to_text(&serde_json::from_str(json).expect("statuses"), None);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].ends_with("  -") && lines[2].ends_with("  3 to fetch, 9 slots to check"), "{text}");
        assert!(lines[3].starts_with("n2 has only 1.0 KiB left") && lines[4].contains("corrupt"), "{text}");
        assert_eq!(lines.len(), 5);
    }
}
