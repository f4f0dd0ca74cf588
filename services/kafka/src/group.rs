//! Consumer groups in both of Kafka's protocols, and their committed offsets.
//!
//! In the *classic* protocol, members *join* a group at its *coordinator*, which starts a *generation* and names a leader. The
//! leader computes the assignments and hands them out with *sync*. Heartbeats tell members when they must join again. In the
//! *consumer* protocol of Kafka 4, the coordinator assigns, and members send only heartbeats.
//!
//! ```text
//! membership_api, consumer_api, --access--> coordinator --> protocols --+--> machine (classic)
//!     offset_api, admin_api                   |      |                  +--> consumer --> assignor
//!          |                                  |      +--> topic_refresh
//!       offsets <------- expiry -------> store (record)
//! ```
//!
//! A generation and its assignments are stored before any member learns them, so another coordinator continues without a
//! rebalance. Every commit is conditional on the stored state in which its member was checked.

mod access;
mod admin_api;
mod assignor;
mod consumer;
mod consumer_api;
mod coordinator;
mod expiry;
mod loaded;
mod machine;
mod membership_api;
mod offset_api;
mod offsets;
mod pattern;
mod protocols;
mod quota;
mod record;
mod settings;
mod store;
mod subscription;
mod topic_refresh;

pub(crate) use access::{admit_commit, authorize_consumer, check_group_id};
pub(crate) use admin_api::{delete_groups, describe_groups, list_groups};
pub(crate) use consumer_api::{consumer_group_describe, consumer_group_heartbeat};
pub(crate) use expiry::expire_forever;
pub(crate) use machine::ClaimedMemberIdentity;
pub(crate) use membership_api::{heartbeat, join_group, leave_group, sync_group};
pub(crate) use offset_api::{offset_commit, offset_delete, offset_fetch};
pub(crate) use quota::charge_offsets;
pub(crate) use settings::SETTINGS;
pub(crate) use store::{GroupFence, plan_eviction, require_absent, restart_retention, routing_key};

/// Runs the parsers of subscriptions on any bytes.
#[cfg(any(debug_assertions, feature = "fuzzing"))]
pub(crate) fn check_subscription(input: &[u8]) {
    if let Some((topics, _)) = subscription::parse_subscription(input) {
        assert!(topics.concat().len() <= input.len());
    }
    drop(str::from_utf8(input).map(pattern::compile_pattern));
}
