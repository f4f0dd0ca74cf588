//! Moves a consumer group to another position in a topic, as `kafka-consumer-groups --reset-offsets` does.

use crate::cursor::TopicCursor;
use crate::groups::{GroupOffsets, check_group_name, unknown_group};
use crate::lookup::{check_topic_id, open_topic, read_topic_bounds, to_problem};
use crate::position::parse_position;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use client::log::{CommittedOffset, ReadStart, SPACE, offset_key};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{BudgetHolder, Caller, Host, JsonBody, Problem, Right};
use service_partitions::{KafkaMembership, Log, Topic, encode_expiring_offset};
use service_recipes::to_json;
use std::sync::Arc;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OffsetReset {
    /// `start`, `end`, an offset or `time:UNIX_MS` for all partitions, or offsets for some, as in `0:42,1:7`.
    pub(crate) to: String,
    /// Only returns the new offsets.
    #[serde(default)]
    pub(crate) dry_run: bool,
    /// Refuses the reset unless the topic has this id.
    pub(crate) topic_id: Option<u64>,
}

/// Returns the offsets that it has set, all in one commit.
pub(crate) async fn reset_offsets(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path((name, group)): Path<(String, String)>,
    JsonBody(reset): JsonBody<OffsetReset>,
) -> Result<Json<GroupOffsets>, Problem> {
    let topic = open_topic(&Log::of(&host), &caller, Right::Write, &name).await?;
    check_topic_id(&topic, reset.topic_id)?;
    let planned = plan_reset(&host, &topic, &group, &reset.to).await?;
    if !reset.dry_run {
        commit_reset(&host, &caller, &topic, &planned).await?;
    }
    Ok(Json(planned))
}

/// The offsets that a reset would set.
pub(crate) async fn plan_reset(
    host: &Host,
    topic: &Arc<Topic>,
    group: &str,
    to: &str,
) -> Result<GroupOffsets, Problem> {
    check_group_name(group)?;
    let log = Log::of(host);
    let to = parse_position(to).map_err(Problem::bad_request)?;
    if log.groups().offsets(topic, group).await.map_err(to_problem)?.is_empty() {
        return Err(unknown_group(group));
    }
    let mut offsets =
        TopicCursor::open(host, &BudgetHolder::default(), topic.clone(), None, &to).await?.next_offsets();
    if let ReadStart::Offsets(named) = &to {
        offsets.retain(|partition, _| named.contains_key(partition));
    }
    let bounds = read_topic_bounds(&log, topic).await?;
    // Below the start, a Kafka consumer would follow its auto.offset.reset, by default to the end.
    for (partition, offset) in &mut offsets {
        *offset = bounds[*partition as usize].start_offset.max(*offset);
    }
    Ok(GroupOffsets::new(group, offsets, &bounds))
}

async fn commit_reset(
    host: &Host,
    caller: &Caller,
    topic: &Topic,
    planned: &GroupOffsets,
) -> Result<(), Problem> {
    let (log, group) = (Log::of(host), &planned.group);
    // A Rust program's offsets must not begin to expire.
    let expires = log.groups().has_expiring_offsets(topic, group).await.map_err(to_problem)?;
    let now_ms = host.cluster_time().await?.agreed_unix_ms();
    let mut transaction = host.space().space(SPACE).transaction();
    for target in &planned.offsets {
        let committed = CommittedOffset::new(topic.id, target.offset, now_ms);
        let value = if expires { encode_expiring_offset(&committed) } else { to_json(&committed).into() };
        transaction = transaction.put(offset_key(group, &topic.name, target.partition), value);
    }
    log.groups().renew(topic, group).await;
    caller.may_use_consumer_group(group)?;
    let mut retries = host.client().conflict_retries("reset a group's offsets");
    loop {
        retries.begin_attempt().await?;
        let membership = KafkaMembership::read(host.client(), group).await.map_err(to_problem)?;
        if membership.has_members() {
            let why = "the group has Kafka consumers, which would overwrite the new offsets; stop them first";
            return Err(Problem::new_with_code(StatusCode::CONFLICT, "group_active", why));
        }
        let charge = log.groups().admit_reset(caller, topic, group).await.map_err(to_problem)?;
        // A group that was deleted since the plan must not return without owners. A later deletion changes the charge.
        if log.groups().offsets(topic, group).await.map_err(to_problem)?.is_empty() {
            return Err(unknown_group(group));
        }
        if charge.guard(membership.guard(transaction.clone())).commit().await?.held {
            return Ok(());
        }
    }
}
