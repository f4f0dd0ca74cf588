//! A member's heartbeat and the coordinator's reply, apart from their wire format.

use crate::group::record::{Assignor, PartitionSet};
use std::collections::BTreeSet;

pub(in crate::group) const JOIN_EPOCH: i32 = 0;

/// A static member leaves with this epoch if it will be back. Any member leaves for good with -1.
pub(in crate::group) const STATIC_LEAVE_EPOCH: i32 = -2;

/// A `ConsumerGroupHeartbeat`. What is `None` has not changed.
#[derive(Clone, Debug, Default)]
pub(in crate::group) struct ConsumerHeartbeat {
    pub member_id: String,
    pub epoch: i32,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rack_id: Option<String>,
    pub rebalance_timeout_ms: Option<u32>,
    pub names: Option<BTreeSet<String>>,
    /// An empty one ends the subscription by pattern.
    pub pattern: Option<String>,
    pub assignor: Option<Assignor>,
    pub owned: Option<PartitionSet>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::group) struct HeartbeatReply {
    pub epoch: i32,
    pub interval_ms: u32,
    /// `None` if the member knows it.
    pub assignment: Option<PartitionSet>,
}
