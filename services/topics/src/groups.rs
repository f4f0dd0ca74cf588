//! The offsets that consumer groups have committed in a topic, and their lag. Kafka consumers and Rust programs write the
//! same keys; see [`client::log`].

use crate::lookup::{check_topic_id, open_topic, read_bounds, read_topic_bounds, to_problem};
use axum::extract::{Path, State};
use axum::response::NoContent;
use axum::{Extension, Json};
use client::log::{CommittedOffset, ReadStart, SPACE, offset_key};
use futures_util::future::try_join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{Caller, Host, JsonBody, Problem, Right};
use service_partitions::{
    ConsumerGroupCaller, Log, Partition, PartitionBounds, Topic, encode_expiring_offset,
};
use std::collections::BTreeMap;

/// A topic's description starts no further group after this many offsets.
const LISTED_OFFSETS_MAX: usize = 10_000;

/// How many groups of a description are read at once.
const CONCURRENT_READS_MAX: usize = 8;

const GROUP_BYTES_MAX: usize = 255;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct GroupOffsets {
    pub(crate) group: String,
    /// The sum of the partitions' lag.
    pub(crate) lag: u64,
    /// The partitions in which the group has committed an offset.
    pub(crate) offsets: Vec<PartitionOffset>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct PartitionOffset {
    pub(crate) partition: u32,
    /// The offset at which the group continues.
    pub(crate) offset: u64,
    /// How many offsets the group has yet to read.
    pub(crate) lag: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OffsetCommit {
    /// Where the group continues, by partition, as in `0:42,1:7`: the `next` of a page. Other partitions keep their offsets.
    pub(crate) next: String,
    /// Refuses the commit unless the topic has this id.
    pub(crate) topic_id: Option<u64>,
}

impl GroupOffsets {
    /// `offsets` and `bounds` are by partition.
    pub(crate) fn new(group: &str, offsets: BTreeMap<u32, u64>, bounds: &[PartitionBounds]) -> Self {
        let offsets = Vec::from_iter(offsets.into_iter().filter_map(|(partition, offset)| {
            Some(PartitionOffset {
                partition,
                offset,
                lag: offset_lag(offset, bounds.get(partition as usize)?),
            })
        }));
        Self { group: group.to_owned(), lag: offsets.iter().map(|offset| offset.lag).sum(), offsets }
    }
}

/// How many retained offsets a group at `offset` has yet to read.
pub(crate) fn offset_lag(offset: u64, bounds: &PartitionBounds) -> u64 {
    bounds.end_offset.saturating_sub(offset.max(bounds.start_offset))
}

/// The groups with offsets in `topic`, and whether some were left out.
pub(crate) async fn list_groups(
    log: &Log,
    topic: &Topic,
    bounds: &[PartitionBounds],
) -> Result<(Vec<GroupOffsets>, bool), Problem> {
    let names = Vec::from_iter(log.groups().list(topic, LISTED_OFFSETS_MAX + 1).await.map_err(to_problem)?);
    let (mut groups, mut count) = (Vec::new(), 0);
    for names in names.chunks(CONCURRENT_READS_MAX) {
        let reads: Vec<_> = names.iter().map(|name| read_group(log, topic, bounds, name)).collect();
        for group in try_join_all(reads).await?.into_iter().filter(|group| !group.offsets.is_empty()) {
            if count >= LISTED_OFFSETS_MAX {
                return Ok((groups, true));
            }
            count += group.offsets.len();
            groups.push(group);
        }
    }
    Ok((groups, names.len() > LISTED_OFFSETS_MAX))
}

pub(crate) async fn get_offsets(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path((name, group)): Path<(String, String)>,
) -> Result<Json<GroupOffsets>, Problem> {
    check_group_name(&group)?;
    let log = Log::of(&host);
    let topic = open_topic(&log, &caller, Right::Read, &name).await?;
    let bounds = read_topic_bounds(&log, &topic).await?;
    // A consumer of a quiet topic has nothing to commit.
    log.groups().renew(&topic, &group).await;
    read_group(&log, &topic, &bounds, &group).await.map(Json)
}

/// Commits all offsets atomically; the last commit wins.
pub(crate) async fn commit_offsets(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path((name, group)): Path<(String, String)>,
    JsonBody(commit): JsonBody<OffsetCommit>,
) -> Result<NoContent, Problem> {
    check_group_name(&group)?;
    let Ok(ReadStart::Offsets(offsets)) = commit.next.parse() else {
        return Err(Problem::bad_request("next must be offsets by partition, as in 0:42,1:7"));
    };
    let log = Log::of(&host);
    let topic = open_topic(&log, &caller, Right::Read, &name).await?;
    caller.may_use_consumer_group(&group)?;
    check_topic_id(&topic, commit.topic_id)?;
    let partitions = offsets.keys().map(|index| Partition::new(topic.clone(), *index).map_err(to_problem));
    let bounds = read_bounds(&log, &partitions.collect::<Result<Vec<_>, _>>()?).await?;
    let now_ms = host.cluster_time().await?.agreed_unix_ms();
    let mut transaction = host.space().space(SPACE).transaction();
    for ((partition, offset), PartitionBounds { end_offset, .. }) in offsets.into_iter().zip(bounds) {
        if offset > end_offset {
            let why = format!(
                "partition {partition} ends at offset {end_offset}, so a group cannot continue at {offset}"
            );
            return Err(Problem::bad_request(why));
        }
        let committed = CommittedOffset::new(topic.id, offset, now_ms);
        transaction =
            transaction.put(offset_key(&group, &name, partition), encode_expiring_offset(&committed));
    }
    log.groups().renew(&topic, &group).await;
    let mut retries = host.client().conflict_retries("commit a group's offsets");
    loop {
        retries.begin_attempt().await?;
        let charge = log
            .groups()
            .admit_user(ConsumerGroupCaller::new(&host, &caller), &topic, &group, 0)
            .await
            .map_err(to_problem)?;
        if charge.guard(transaction.clone()).commit().await?.held {
            return Ok(NoContent);
        }
    }
}

pub(crate) async fn delete_offsets(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path((name, group)): Path<(String, String)>,
) -> Result<NoContent, Problem> {
    check_group_name(&group)?;
    let log = Log::of(&host);
    let topic = open_topic(&log, &caller, Right::Write, &name).await?;
    match log.groups().delete(&topic, &group).await.map_err(to_problem)? {
        true => Ok(NoContent),
        false => Err(unknown_group(&group)),
    }
}

pub(crate) fn unknown_group(group: &str) -> Problem {
    Problem::not_found(format!("the topic has no offsets of the group {}", group.escape_debug()))
}

pub(crate) fn check_group_name(group: &str) -> Result<(), Problem> {
    match group.len() {
        1..=GROUP_BYTES_MAX => Ok(()),
        bytes => {
            Err(Problem::bad_request(format!("a group's name has 1 to {GROUP_BYTES_MAX} bytes, not {bytes}")))
        }
    }
}

async fn read_group(
    log: &Log,
    topic: &Topic,
    bounds: &[PartitionBounds],
    group: &str,
) -> Result<GroupOffsets, Problem> {
    Ok(GroupOffsets::new(group, log.groups().offsets(topic, group).await.map_err(to_problem)?, bounds))
}
