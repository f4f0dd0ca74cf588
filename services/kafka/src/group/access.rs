//! Who may use a group. Tokens name topics and not groups, so a group belongs to its topics: those that its members subscribe
//! to, or did when it last had members, and those committed since. A request needs a token that reads all of them.

use super::coordinator::{LoadedGroup, with_group};
use super::machine::ClaimedMemberIdentity;
use super::store::GroupFence;
use crate::context::RequestContext;
use crate::error_code::ErrorCode;
use service_host::{Caller, Right};
use std::collections::BTreeSet;

/// The longest group id. It is escaped in keys, beside a topic's name.
const GROUP_ID_BYTES_MAX: usize = 255;

pub(crate) fn check_group_id(group_id: &str) -> Result<(), ErrorCode> {
    if (1..=GROUP_ID_BYTES_MAX).contains(&group_id.len()) { Ok(()) } else { Err(ErrorCode::InvalidGroupId) }
}

pub(super) fn authorize_group<'a>(
    caller: &Caller,
    topics: impl IntoIterator<Item = &'a String>,
) -> Result<(), ErrorCode> {
    let may_read = |topic: &String| caller.may_access_topic(Right::Read, topic).is_ok();
    if topics.into_iter().all(may_read) { Ok(()) } else { Err(ErrorCode::GroupAuthorizationFailed) }
}

/// As [`with_group`], if the id is valid and the request's caller may use the group.
pub(super) async fn with_authorized_group<T: Send + 'static>(
    context: &RequestContext,
    group_id: &str,
    work: impl FnOnce(&mut LoadedGroup) -> Result<T, ErrorCode> + Send + 'static,
) -> Result<(T, GroupFence), ErrorCode> {
    check_group_id(group_id)?;
    let caller = context.caller.clone();
    let authorized_work = move |loaded: &mut LoadedGroup| {
        authorize_group(&caller, &loaded.group.summary().topics)?;
        work(loaded)
    };
    with_group(&context.broker, group_id, authorized_work).await
}

/// Checks the consumer that a TxnOffsetCommit names, at the group's coordinator. `topics` are those of its offsets, which the
/// caller may read. Store the offsets in a transaction that the fence [guards](GroupFence::guard), and check again if it fails.
pub(crate) async fn admit_transactional_commit(
    context: &RequestContext,
    group_id: &str,
    claim: ClaimedMemberIdentity,
    topics: BTreeSet<String>,
) -> Result<GroupFence, ErrorCode> {
    let admit =
        move |loaded: &mut LoadedGroup| loaded.group.admit_commit(&claim, topics, true, loaded.now_ms);
    Ok(with_authorized_group(context, group_id, admit).await?.1)
}
