//! The nodes' chunk storage, as `flotilla status` and `doctor` show it. A cluster without files shows none.

use super::survey::{ClusterStatusReports, ReqwestNodeFetcher};
use cluster_health::{ChunkStorageProblem, ChunkStorageStatus, NodeHttpFetcher};
use service_cli::terminal::{format_bytes, format_table};
use service_host::chunks::ReleasedBlobs;
use std::collections::BTreeMap;

/// Each node's chunk storage, by node.
pub(crate) type ChunkStorageByNode = BTreeMap<u64, ChunkStorageStatus>;

/// Asks each node that has answered, so that a dead one causes no further delay. Empty if no node stores chunks.
pub(crate) async fn fetch(reader: &ReqwestNodeFetcher, survey: &ClusterStatusReports) -> ChunkStorageByNode {
    let ask = |address| async move { reader.get_json(address, ChunkStorageStatus::PATH).await.ok() };
    let nodes: ChunkStorageByNode = survey.query_each_node(ask).await;
    if nodes.values().any(ChunkStorageStatus::is_in_use) { nodes } else { BTreeMap::new() }
}

/// What deleted data is about to free. The node at `address` is asked only if some node is short of room.
pub(crate) async fn fetch_released(
    reader: &ReqwestNodeFetcher,
    address: &str,
    nodes: &ChunkStorageByNode,
) -> Option<ReleasedBlobs> {
    problems(nodes, None).next()?;
    reader.get_json(address, "/v1/services/chunks/released").await.ok()
}

/// A row for each node, then a line for each problem.
pub(super) fn to_text(nodes: &ChunkStorageByNode, released: Option<ReleasedBlobs>) -> String {
    let header = ["FILES ON", "CHUNKS", "BYTES", "FREE", "RE-REPLICATED", "PENDING"];
    let mut text = format_table(&header, nodes.iter().map(|(node, status)| table_row(*node, status)));
    text.extend(problems(nodes, released).map(|(what, advice)| format!("{what}: {advice}\n")));
    text
}

/// Each problem's description and advice.
pub(crate) fn problems(
    nodes: &ChunkStorageByNode,
    released: Option<ReleasedBlobs>,
) -> impl Iterator<Item = (String, String)> {
    nodes.iter().flat_map(move |(node, status)| {
        let inodes = status.inode_shortage().map(|spare| {
            let advice = "delete small files, add a node, or give it a file system with more inodes";
            (format!("n{node} has inodes for only {spare} more chunks"), room_advice(released, advice))
        });
        inodes.into_iter().chain(status.problems().map(move |problem| describe(*node, problem, released)))
    })
}

fn describe(node: u64, problem: ChunkStorageProblem, released: Option<ReleasedBlobs>) -> (String, String) {
    match problem {
        ChunkStorageProblem::NearlyFull { free_bytes } => (
            format!("n{node} has only {} left for files", format_bytes(free_bytes)),
            room_advice(
                released,
                "delete files, add a node, or give it more disk (see also chunks.bytes_max)",
            ),
        ),
        ChunkStorageProblem::CorruptCopies { count } => (
            format!("n{node} has found corrupt chunks since it started ({count})"),
            "check its disk; it replaces those that another node has intact".to_owned(),
        ),
    }
}

fn room_advice(released: Option<ReleasedBlobs>, advice: &str) -> String {
    let Some(released) = released.filter(|released| released.bytes > 0) else { return advice.to_owned() };
    let when =
        if released.is_held { "when the running backup ends" } else { "as soon as the room is needed" };
    format!("{} of deleted data are freed {when}; for more, {advice}", format_bytes(released.bytes))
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

    /// A lack of inodes is named, and so is what deleted data will free.
    #[test]
    fn room_is_explained() {
        let nodes = serde_json::from_str(r#"{"1":{"chunks":3,"free_bytes":1073741824,"spare_inodes":7}}"#);
        let released = serde_json::from_str(r#"{"bytes":2048,"is_held":true}"#).ok();
        let (what, advice) = problems(&nodes.expect("statuses"), released).next().expect("a problem");
        assert_eq!(what, "n1 has inodes for only 7 more chunks");
        assert!(
            advice.starts_with("2.0 KiB of deleted data are freed when the running backup ends"),
            "{advice}"
        );
    }
}
