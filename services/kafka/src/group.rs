//! Consumer groups in Kafka's classic protocol, and their committed offsets.
//!
//! Members *join* a group at its *coordinator*, which starts a *generation* and names a leader. The leader computes the
//! assignments and hands them out with *sync*. Heartbeats tell members when they must join again.
//!
//! ```text
//! membership_api, offset_api, admin_api --access--> coordinator --> machine
//!                     |                                  |
//!                  offsets <-------- expiry --------->  store (record)
//! ```
//!
//! A generation and its assignments are stored before any member learns them, so another coordinator continues without a
//! rebalance. Every commit is conditional on the stored state in which its member was checked.

mod access;
mod admin_api;
mod coordinator;
mod expiry;
mod machine;
mod membership_api;
mod offset_api;
mod offsets;
mod quota;
mod record;
mod settings;
mod store;
mod subscription;

pub(crate) use access::{admit_commit, authorize_consumer, check_group_id};
pub(crate) use admin_api::{delete_groups, describe_groups, list_groups};
pub(crate) use expiry::expire_forever;
pub(crate) use machine::ClaimedMemberIdentity;
pub(crate) use membership_api::{heartbeat, join_group, leave_group, sync_group};
pub(crate) use offset_api::{offset_commit, offset_delete, offset_fetch};
pub(crate) use quota::charge_offsets;
pub(crate) use settings::SETTINGS;
pub(crate) use store::{GroupFence, restart_retention, routing_key};
