//! The stored form of a member, which both group protocols share.

use bincode::{Decode, Encode};

/// An upper bound for the encoding of a length or a timeout.
pub(super) const NUMBER_BYTES_MAX: usize = 5;

/// A protocol that a member supports, with what the leader needs to know about the member to run it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(in crate::group) struct MemberProtocol {
    pub name: String,
    pub metadata: Vec<u8>,
}

/// A member as it described itself in its last `JoinGroup`, and its assignment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(in crate::group) struct MemberRecord {
    pub id: String,
    /// Set for a static member, which keeps its assignment when it restarts.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    /// In the member's order of preference.
    pub protocols: Vec<MemberProtocol>,
    /// Empty unless the group is stable.
    pub assignment: Vec<u8>,
}

impl MemberRecord {
    pub(in crate::group) fn metadata(&self, protocol: &str) -> Option<&[u8]> {
        self.protocols.iter().find(|each| each.name == protocol).map(|each| each.metadata.as_slice())
    }

    /// An upper bound for the encoded size without the assignment's bytes.
    pub(in crate::group) fn joined_bytes(&self) -> usize {
        let names = [&self.id, &self.client_id, &self.client_host].into_iter().chain(&self.instance_id);
        let protocol_bytes =
            |protocol: &MemberProtocol| protocol.name.len() + protocol.metadata.len() + 2 * NUMBER_BYTES_MAX;
        names.map(String::len).sum::<usize>()
            + self.protocols.iter().map(protocol_bytes).sum::<usize>()
            + 9 * NUMBER_BYTES_MAX
    }
}
