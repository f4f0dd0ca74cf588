//! The offsets that consumer groups have committed in a topic, and their lag. Kafka consumers and Rust programs write the
//! same keys; see [`client::log`].

use crate::lookup::{check_topic_id, open_topic, read_bounds, read_topic_bounds, to_problem};
use axum::extract::{Path, State};
use axum::response::NoContent;
use axum::{Extension, Json};
use client::log::{CommittedOffset, OFFSETS_PREFIX, OffsetKey, ReadStart, SPACE, offset_key};
use client::{Client, Range, Record};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{Caller, Host, JsonBody, Problem, Right};
use service_partitions::{Log, Partition, PartitionBounds, Topic};
use service_recipes::scan_prefix;
use std::collections::BTreeMap;

/// A topic's description starts no further group after this many offsets.
const LISTED_OFFSETS_MAX: usize = 10_000;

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
    fn new(group: String) -> Self {
        Self { group, lag: 0, offsets: Vec::new() }
    }

    fn add(&mut self, offset: PartitionOffset) {
        self.lag += offset.lag;
        let index = self.offsets.partition_point(|earlier| earlier.partition < offset.partition);
        self.offsets.insert(index, offset);
    }
}

/// The groups with offsets in `topic`, and whether some were left out.
pub(crate) async fn list_groups(
    space: &Client,
    topic: &Topic,
    bounds: &[PartitionBounds],
) -> Result<(Vec<GroupOffsets>, bool), Problem> {
    let (mut groups, mut count) = (BTreeMap::new(), 0);
    let mut scan = space.scan(Range::prefix(OFFSETS_PREFIX));
    while let Some(page) = scan.next_page().await? {
        for (group, offset) in page.records.iter().filter_map(|record| decode_offset(record, topic, bounds)) {
            if count >= LISTED_OFFSETS_MAX && !groups.contains_key(&group) {
                return Ok((groups.into_values().collect(), true));
            }
            groups.entry(group.clone()).or_insert_with(|| GroupOffsets::new(group)).add(offset);
            count += 1;
        }
    }
    Ok((groups.into_values().collect(), false))
}

pub(crate) async fn get_offsets(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Path((name, group)): Path<(String, String)>,
) -> Result<Json<GroupOffsets>, Problem> {
    check_group_name(&group)?;
    let log = Log::of(&host);
    let topic = open_topic(&log, &caller, Right::Read, &name).await?;
    let first_key = offset_key(&group, &name, 0);
    let records = scan_prefix(&host.client().space(SPACE), first_key.trim_end_matches('0')).await?;
    let bounds = read_topic_bounds(&log, &topic).await?;
    let mut offsets = GroupOffsets::new(group);
    for (_, offset) in records.iter().filter_map(|record| decode_offset(record, &topic, &bounds)) {
        offsets.add(offset);
    }
    Ok(Json(offsets))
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
        transaction = transaction.put(offset_key(&group, &name, partition), committed.encode());
    }
    transaction.commit().await?;
    Ok(NoContent)
}

fn check_group_name(group: &str) -> Result<(), Problem> {
    match group.len() {
        1..=GROUP_BYTES_MAX => Ok(()),
        bytes => {
            Err(Problem::bad_request(format!("a group's name has 1 to {GROUP_BYTES_MAX} bytes, not {bytes}")))
        }
    }
}

/// A stored offset with its group, if it counts for `topic`.
fn decode_offset(
    record: &Record,
    topic: &Topic,
    bounds: &[PartitionBounds],
) -> Option<(String, PartitionOffset)> {
    let OffsetKey { group, partition, .. } =
        OffsetKey::parse(&record.key).filter(|key| key.topic == topic.name)?;
    let offset = CommittedOffset::decode(&record.value).ok()?.offset_in(topic.id)?;
    let bounds = bounds.get(partition as usize)?;
    let lag = bounds.end_offset.saturating_sub(offset.max(bounds.start_offset));
    Some((group, PartitionOffset { partition, offset, lag }))
}
