//! Which of a group's voters have room for new data, as one replica sees it.

use crate::capacity::peer_shortages::PeerShortages;
use crate::capacity::reserve::DiskReserve;
use proto::NodeId;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// One replica's view of the capacity for its group's data.
#[derive(Debug)]
pub(crate) struct GroupWriteAdmission {
    node: NodeId,
    pub(crate) reserve: Arc<DiskReserve>,
    pub(super) refusing: Arc<PeerShortages>,
    /// When a leadership transfer last failed.
    pub(super) last_failed_transfer: Mutex<Option<Instant>>,
}

impl GroupWriteAdmission {
    pub(crate) fn new(node: NodeId, reserve: Arc<DiskReserve>, refusing: Arc<PeerShortages>) -> Self {
        Self { node, reserve, refusing, last_failed_transfer: Mutex::default() }
    }

    /// Why too few of `voters` have capacity to commit new data; `None` if enough have. A voter that is not `heard` from
    /// counts as having none.
    pub(super) fn quorum_shortage(
        &self,
        voters: &[NodeId],
        is_responsive: impl Fn(NodeId) -> bool,
    ) -> Option<String> {
        let mut refusing = self.refusing.rejecting_peers();
        if let Some(why) = self.reserve.write_admission().refusal() {
            refusing.insert(self.node, why);
        }
        if refusing.is_empty() {
            return None;
        }
        let able =
            voters.iter().filter(|voter| !refusing.contains_key(voter) && is_responsive(**voter)).count();
        let reasons = refusing.iter().filter(|(node, _)| voters.contains(node));
        let reasons: Vec<String> = reasons.map(|(node, why)| format!("{node}: {why}")).collect();
        (able <= voters.len() / 2 && !reasons.is_empty()).then(|| reasons.join("; "))
    }
}
