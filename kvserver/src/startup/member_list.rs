//! Lets the nodes of a cluster that has not formed compare their `members` settings.
//!
//! ```text
//! request   empty
//! reply     the ids in the node's `members`; none once it knows its cluster, when the setting no longer matters
//! ```

use bytes::Bytes;
use proto::NodeId;
use raftstore::PeerAddressProbe;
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

pub(crate) fn encode_member_list(members: Vec<NodeId>) -> Bytes {
    proto::encode(&members).into()
}
