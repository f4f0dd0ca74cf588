//! What a group's members, assignments and topics cost their token. `group-charges/{GROUP}` holds the
//! [charge](service_partitions::GroupCharge), which is raised before the group grows, and goes with its record.

use super::machine::ClaimedMemberIdentity;
use super::protocols::GroupMachine;
use super::store::{GroupFence, GroupStore, space_client};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::error_code::ErrorCode;
use client::Range;
use client::log::{CommittedOffset, OFFSETS_PREFIX, OffsetKey};
use service_host::Caller;
use service_partitions::{ConsumerGroupCaller, Error, GroupCharge, Topic, kafka_group_key};
use service_recipes::{missing_space_as_empty, to_json};
use std::collections::{BTreeMap, BTreeSet};

const CHARGES: &str = "group-charges/";

/// What a group costs besides its contents: its keys and its task.
const GROUP_OVERHEAD_BYTES: usize = 5 << 10;

/// The most that a request adds to its group, and who pays.
pub(super) struct GroupGrowth {
    pub caller: Caller,
    pub added_bytes: Box<dyn FnOnce(&GroupMachine) -> usize + Send>,
}

/// The charge for a group whose contents are both stored and loaded. It doubles, so that few requests change it.
pub(super) fn charge_for(content_bytes: usize) -> u64 {
    (2 * content_bytes + GROUP_OVERHEAD_BYTES).next_power_of_two() as u64
}

pub(super) fn charge_key(group_id: &str) -> String {
    kafka_group_key(CHARGES, group_id)
}

/// Clients report the code of an exceeded quota to their application, and retry after `NOT_COORDINATOR`.
pub(super) fn charge_failure(error: Error) -> ErrorCode {
    tracing::debug!(%error, "the charge of a consumer group was not changed");
    match error {
        Error::GroupQuotaExceeded(_) => ErrorCode::GroupMaxSizeReached,
        Error::ForeignGroup(_) => ErrorCode::GroupAuthorizationFailed,
        _ => ErrorCode::NotCoordinator,
    }
}

/// Commits have another code for an exceeded quota.
pub(super) fn to_commit_error(code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::GroupMaxSizeReached { ErrorCode::InvalidCommitOffsetSize } else { code }
}

/// Charges the caller for `offsets`, which `claim` commits in `topic`, unless the group is another token's.
pub(crate) async fn charge_offsets(
    context: &RequestContext,
    group_id: &str,
    claim: &ClaimedMemberIdentity,
    topic: &Topic,
    offsets: &BTreeMap<u32, CommittedOffset>,
) -> Result<GroupCharge, ErrorCode> {
    let groups = context.broker.log.groups();
    // A group with members does not expire.
    if claim.generation < 0 {
        groups.renew(topic, group_id).await;
    }
    // As it is stored, without its quotes.
    let metadata_bytes = offsets.values().map(|offset| to_json(&offset.metadata).len() - 2).max();
    let user = ConsumerGroupCaller::coordinated(&context.broker.host, &context.caller);
    let charge = groups.admit_user(user, topic, group_id, metadata_bytes.unwrap_or(0)).await;
    charge.map_err(|error| to_commit_error(context.report_group_error(charge_failure(error), group_id)))
}

/// Deletes the state that `fence` stands for, with its charge; false if either has changed.
pub(super) async fn delete_with_charge(
    broker: &Broker,
    fence: &GroupFence,
    group_id: &str,
) -> Result<bool, ErrorCode> {
    let charge = broker.group_quota.read(&charge_key(group_id)).await.map_err(charge_failure)?;
    if charge.bytes().is_none() && !fence.is_stored() {
        return Ok(true);
    }
    let deletion = GroupStore::of(&broker.host).deletion(fence, group_id);
    broker.group_quota.release(&charge, deletion).await.map_err(charge_failure)
}

/// The groups that have a charge.
pub(super) async fn charged_groups(broker: &Broker) -> Result<BTreeSet<String>, client::Error> {
    let mut scan = space_client(broker.host.client(), crate::SPACE).scan(Range::prefix(CHARGES));
    let mut groups = BTreeSet::new();
    while let Some(page) = missing_space_as_empty(scan.next_page().await)? {
        groups.extend(page.records.iter().filter_map(|record| parse_charge_key(&record.key)));
    }
    Ok(groups)
}

/// The key ends with the tag of the group's offsets.
fn parse_charge_key(key: &[u8]) -> Option<String> {
    let tag = key.strip_prefix(CHARGES.as_bytes())?;
    Some(OffsetKey::parse(&[OFFSETS_PREFIX.as_bytes(), tag, b"//0"].concat())?.group)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key of a charge keeps its layout, and names its group.
    #[test]
    fn a_charge_names_its_group() {
        assert_eq!(charge_key("a/}"), "group-charges/{a%2F%7D}");
        assert_eq!(parse_charge_key(b"group-charges/{a%2F%7D}").unwrap(), "a/}");
    }
}
