//! Reads the nodes' chunk storage, and describes its problems.

use crate::fetcher::TimedFetcher;
use crate::finding::DoctorFinding;
use crate::repair_page::RepairPage;
use crate::survey::ClusterStatusReports;
use cluster_health::{ChunkStorageProblem, ChunkStorageStatus, NodeHttpFetcher};
use service_cli::terminal::format_bytes;
use service_host::chunks::ReleasedBlobs;
use std::collections::BTreeMap;

const CHECK: &str = "chunks";

/// Each node's chunk storage, by node.
pub type ChunkStorageByNode = BTreeMap<u64, ChunkStorageStatus>;

/// Asks each node that has answered, so that a dead one causes no further delay. Empty if no node stores chunks.
pub async fn fetch_chunk_storage(reader: &TimedFetcher, survey: &ClusterStatusReports) -> ChunkStorageByNode {
    let ask = |address| async move { reader.get_json(address, ChunkStorageStatus::PATH).await.ok() };
    let nodes: ChunkStorageByNode = survey.query_each_node(ask).await;
    if nodes.values().any(ChunkStorageStatus::is_in_use) { nodes } else { BTreeMap::new() }
}

/// What deleted data is about to free. The node at `address` is asked only if some node is short of room.
pub async fn fetch_released_blobs(
    reader: &TimedFetcher,
    address: &str,
    nodes: &ChunkStorageByNode,
) -> Option<ReleasedBlobs> {
    chunk_storage_problems(nodes, None).next()?;
    reader.get_json(address, "/v1/services/chunks/released").await.ok()
}

/// Each problem's description and advice.
pub fn chunk_storage_problems(
    nodes: &ChunkStorageByNode,
    released: Option<ReleasedBlobs>,
) -> impl Iterator<Item = (String, String)> {
    check_chunk_storage(nodes, released).map(|finding| (finding.saw, finding.advice.unwrap_or_default()))
}

/// One warning for each problem.
pub(crate) fn check_chunk_storage(
    nodes: &ChunkStorageByNode,
    released: Option<ReleasedBlobs>,
) -> impl Iterator<Item = DoctorFinding> {
    nodes.iter().flat_map(move |(node, status)| {
        let inodes = status.inode_shortage().map(|spare| {
            let advice = "delete small files, add a node, or give it a file system with more inodes";
            let saw = format!("n{node} has inodes for only {spare} more chunks");
            DoctorFinding::new_warning(CHECK, saw, room_advice(released, advice), RepairPage::FULL_DISK)
        });
        inodes.into_iter().chain(status.problems().map(move |problem| describe(*node, problem, released)))
    })
}

fn describe(node: u64, problem: ChunkStorageProblem, released: Option<ReleasedBlobs>) -> DoctorFinding {
    match problem {
        ChunkStorageProblem::NearlyFull { free_bytes } => DoctorFinding::new_warning(
            CHECK,
            format!("n{node} has only {} left for files", format_bytes(free_bytes)),
            room_advice(
                released,
                "delete files, add a node, or give it more disk (see also chunks.bytes_max)",
            ),
            RepairPage::FULL_DISK,
        ),
        ChunkStorageProblem::CorruptCopies { count } => DoctorFinding::new_warning(
            CHECK,
            format!("n{node} has found corrupt chunks since it started ({count})"),
            "check its disk; it replaces those that another node has intact",
            RepairPage::DAMAGED_DATA,
        ),
    }
}

fn room_advice(released: Option<ReleasedBlobs>, advice: &str) -> String {
    let Some(released) = released.filter(|released| released.bytes > 0) else { return advice.to_owned() };
    let when =
        if released.is_held { "when the running backup ends" } else { "as soon as the room is needed" };
    format!("{} of deleted data are freed {when}; for more, {advice}", format_bytes(released.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lack of inodes is named, and so is what deleted data will free.
    #[test]
    fn room_is_explained() {
        let nodes = serde_json::from_str(r#"{"1":{"chunks":3,"free_bytes":1073741824,"spare_inodes":7}}"#);
        let released = serde_json::from_str(r#"{"bytes":2048,"is_held":true}"#).ok();
        let (what, advice) =
            chunk_storage_problems(&nodes.expect("statuses"), released).next().expect("a problem");
        assert_eq!(what, "n1 has inodes for only 7 more chunks");
        assert!(
            advice.starts_with("2.0 KiB of deleted data are freed when the running backup ends"),
            "{advice}"
        );
    }
}
