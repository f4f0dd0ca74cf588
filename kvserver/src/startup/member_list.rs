//! Lets the nodes of a cluster that has not formed compare their `members` settings.
//!
//! ```text
//! request   empty
//! reply     the ids in the node's `members`; none once it knows its cluster, when the setting no longer matters
//! ```

use bytes::Bytes;
use proto::NodeId;
use raftstore::{CallError, CallRejection, Host, PeerAddressProbe};
use shardctrler::fetch_cluster_map;
use std::time::Duration;

pub(crate) const MEMBER_LIST_SERVICE: u8 = 40;

/// How long a node may take to reply.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The ids in `members` of `node` at `address`, ascending. `None` if it knows its cluster, does not reply, or runs a release that
/// lacks this service.
pub async fn fetch_configured_members(
    probe: &PeerAddressProbe,
    node: NodeId,
    address: &str,
) -> Option<Vec<NodeId>> {
    let reply = probe.call(node, address, MEMBER_LIST_SERVICE, TIMEOUT).await.ok()?;
    proto::decode::<Vec<NodeId>>(&reply).ok().filter(|members| !members.is_empty())
}

/// Checks that `node` at `address` says that it has yet to learn its cluster. Silence is no such answer.
pub(super) async fn check_knows_no_cluster(host: &Host, node: NodeId, address: &str) -> Result<(), String> {
    let knows_none = match host.call(node, address, MEMBER_LIST_SERVICE, Bytes::new(), TIMEOUT).await {
        Ok(reply) => proto::decode::<Vec<NodeId>>(&reply).is_ok_and(|members| !members.is_empty()),
        // A release without this service shows its cluster only by its map.
        Err(CallError::Refused(CallRejection::Unsupported(_))) => {
            fetch_cluster_map(host, address).await.is_err()
        }
        Err(error) => return Err(format!("{node} at {address} does not answer: {error}")),
    };
    if knows_none { Ok(()) } else { Err(format!("{node} at {address} belongs to a cluster")) }
}

pub(crate) fn encode_member_list(members: Vec<NodeId>) -> Bytes {
    proto::encode(&members).into()
}
