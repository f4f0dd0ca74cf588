//! A request to join a group, its limits and its reply.

use crate::error_code::ErrorCode;
use crate::group::record::{MemberProtocol, MemberRecord};
use crate::group::settings::GroupSettings;

/// Kafka's default for `group.max.session.timeout.ms`.
const SESSION_TIMEOUT_MS_MAX: u32 = 30 * 60_000;

/// The most protocols of one member. Selecting one takes time in the square of this.
const PROTOCOLS_MAX: usize = 32;

/// The longest name of a protocol or protocol type.
pub(super) const PROTOCOL_NAME_BYTES_MAX: usize = 255;

/// A `JoinGroup`.
#[derive(Clone, Debug)]
pub(in crate::group) struct JoinRequest {
    /// Empty at a member's first request.
    pub member_id: String,
    /// The id that the member gets if it has none.
    pub unused_member_id: String,
    /// Whether the client understands `MEMBER_ID_REQUIRED`. It then learns its id before it joins, so that its retries do not
    /// fill the group with members that nobody runs.
    pub learns_id_first: bool,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub session_timeout_ms: i32,
    /// The session timeout stands in for one that is missing or not positive.
    pub rebalance_timeout_ms: i32,
    pub protocol_type: String,
    pub protocols: Vec<MemberProtocol>,
}

impl JoinRequest {
    pub(in crate::group) fn into_record(self, settings: &GroupSettings) -> Result<MemberRecord, ErrorCode> {
        let allowed = settings.min_session_timeout_ms..=SESSION_TIMEOUT_MS_MAX;
        let session_timeout_ms =
            u32::try_from(self.session_timeout_ms).ok().filter(|ms| allowed.contains(ms));
        let session_timeout_ms = session_timeout_ms.ok_or(ErrorCode::InvalidSessionTimeout)?;
        let rebalance_timeout_ms = u32::try_from(self.rebalance_timeout_ms).ok().filter(|ms| *ms > 0);
        Ok(MemberRecord {
            id: if self.member_id.is_empty() { self.unused_member_id } else { self.member_id },
            instance_id: self.instance_id,
            client_id: self.client_id,
            client_host: self.client_host,
            session_timeout_ms,
            rebalance_timeout_ms: rebalance_timeout_ms.unwrap_or(session_timeout_ms),
            protocols: self.protocols,
            assignment: Vec::new(),
        })
    }
}

pub(in crate::group) fn are_protocols_bounded(protocols: &[MemberProtocol]) -> bool {
    protocols.len() <= PROTOCOLS_MAX
        && protocols.iter().all(|protocol| protocol.name.len() <= PROTOCOL_NAME_BYTES_MAX)
}

/// The reply to a `JoinGroup`.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::group) struct JoinedGeneration {
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    pub member_id: String,
    /// Empty unless the reply is for the leader.
    pub members: Vec<MemberRecord>,
}
