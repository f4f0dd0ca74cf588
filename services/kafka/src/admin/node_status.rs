//! The parts of a node's status that admin requests report, and who may see them.

use crate::context::RequestContext;
use crate::error_code::ErrorCode;
use serde::Deserialize;
use service_host::Right;

pub(super) const STATUS_PATH: &str = "/v1/status";

#[derive(Deserialize)]
pub(super) struct NodeStatus {
    pub(super) disk_room: Option<DiskSpace>,
    pub(super) groups: Vec<ReplicaStatus>,
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct DiskSpace {
    pub(super) room_bytes: i64,
    /// The part of the room that is withheld from new data.
    pub(super) needed_bytes: i64,
    pub(super) total_bytes: i64,
}

#[derive(Deserialize)]
pub(super) struct ReplicaStatus {
    pub(super) id: u64,
    pub(super) term: u64,
    pub(super) leader: Option<u64>,
    pub(super) last_index: u64,
    pub(super) committed_index: u64,
    #[serde(default)]
    pub(super) followers: Vec<FollowerStatus>,
}

#[derive(Deserialize)]
pub(super) struct FollowerStatus {
    pub(super) node: u64,
    pub(super) matched_index: u64,
}

/// Checks that the caller reads all topics. Only such a token covers the empty name.
pub(super) fn authorize_status(context: &RequestContext) -> Result<(), ErrorCode> {
    context.caller.may_access_topic(Right::Read, "").map_err(|_| ErrorCode::ClusterAuthorizationFailed)
}
