//! Groups in the store. `groups/{GROUP}` holds a [`GroupRecord`], and `group-fences/{GROUP}` that record's fencing token alone,
//! so that a heartbeat or a commit can check it without moving the record. Both share a shard with the group's offsets, and
//! change together, on condition of the old token.

use super::record::{GroupRecord, GroupState};
use super::subscription::{ANY_TOPIC, CONSUMER};
use crate::SPACE;
use crate::error_code::ErrorCode;
use client::{Client, Code, Consistency, Error, Range, Scan, Transaction, WritePrecondition};
use service_host::Host;
use service_host::topic_attachment::{KeyStep, TopicRestore};
use service_partitions::{KAFKA_GROUPS as RECORDS, kafka_group_key as key};
use service_recipes::missing_space_as_empty;
use std::collections::BTreeSet;
use std::time::Duration;

const FENCES: &str = "group-fences/";

/// Long enough for an election, and short enough for a member to find another coordinator within its session.
const DEADLINE: Duration = Duration::from_secs(4);

/// The key that decides which broker coordinates a group.
pub(crate) fn routing_key(group_id: &str) -> String {
    key(RECORDS, group_id)
}

/// If `key` is a restored group's record, lets the retention of the group and its offsets count from `now_ms`. The offsets' own
/// times are Unix times, which have aged since the backup.
pub(crate) fn restart_retention(key: &[u8], value: &mut Vec<u8>, now_ms: u64) -> Result<(), proto::Error> {
    if key.starts_with(RECORDS.as_bytes()) {
        let record = decode(value).map_err(proto::IntoError::into_error)?;
        *value = GroupRecord { written_ms: now_ms, ..record }.encode();
    }
    Ok(())
}

/// The id of the group that is stored as `value`, and the steps that remove its members, if a restore outdates their positions.
/// `moved` has the groups whose offsets change. The coordinator finds another fencing token, and loads the group again.
pub(crate) fn plan_eviction(
    value: &[u8],
    restore: &TopicRestore<'_>,
    moved: &BTreeSet<String>,
) -> Result<Option<(String, Vec<KeyStep>)>, proto::Error> {
    let mut record = decode(value).map_err(proto::IntoError::into_error)?;
    let summary = &mut record.summary;
    let (fence, is_moved) = (key(FENCES, &record.group_id), moved.contains(&record.group_id));
    let unchanged = KeyStep::require(SPACE, fence.clone(), Some(record.fencing_token.clone().into()));
    let has_consumers = summary.state != GroupState::Empty
        && (record.consumer.is_some() || summary.protocol_type == CONSUMER);
    let uses_topic = [restore.destination.name, ANY_TOPIC].iter().any(|name| summary.topics.contains(*name));
    let is_outdated = uses_topic && (is_moved || (has_consumers && restore.replaces_records()));
    if !is_outdated {
        // A group that gets offsets in a copy of its topic goes on reading the original.
        return Ok(is_moved.then(|| (record.group_id, vec![unchanged])));
    }
    (summary.state, summary.protocol, summary.leader) = (GroupState::Empty, None, None);
    summary.generation = summary.generation.saturating_add(1);
    record.members.clear();
    if let Some(consumer) = &mut record.consumer {
        consumer.members.clear();
    }
    record.written_ms = restore.destination.view.time().cluster_ms;
    record.fencing_token = format!("{:032x}", rand::random::<u128>());
    let steps = vec![
        unchanged,
        KeyStep::write(SPACE, fence, Some(record.fencing_token.clone().into())),
        KeyStep::write(SPACE, routing_key(&record.group_id), Some(record.encode().into())),
    ];
    Ok(Some((record.group_id, steps)))
}

/// The condition that no consumer has joined a group that was not stored.
pub(crate) fn require_absent(group_id: &str) -> KeyStep {
    KeyStep::require(SPACE, key(FENCES, group_id), None)
}

/// A linearizable client for `space`, with the deadline of all requests for groups.
pub(super) fn space_client(client: &Client, space: &str) -> Client {
    let client = client.space(space).with_consistency(Consistency::Linearizable);
    client.with_deadline(DEADLINE).expect("the deadline is within the client's limit")
}

/// The code that makes a client look for the coordinator again and retry.
pub(super) fn store_failure(error: Error) -> ErrorCode {
    match error {
        Error::Rejected { .. } => tracing::warn!(%error, "the store refused a request for a consumer group"),
        _ => tracing::debug!(%error, "the store did not answer a request for a consumer group"),
    }
    ErrorCode::NotCoordinator
}

/// One stored state of a group. A write that it guards takes effect only while the group has the same generation, members and
/// coordinator.
#[derive(Clone, Debug)]
pub(crate) struct GroupFence {
    key: String,
    /// `None` for a group that is not stored.
    token: Option<String>,
}

impl GroupFence {
    pub(super) fn of(group_id: &str, record: Option<&GroupRecord>) -> Self {
        Self { key: key(FENCES, group_id), token: record.map(|record| record.fencing_token.clone()) }
    }

    pub(super) fn is_stored(&self) -> bool {
        self.token.is_some()
    }

    /// Adds the fence's condition, and leaves the transaction in the space of groups.
    pub(crate) fn guard(&self, transaction: Transaction) -> Transaction {
        match &self.token {
            Some(token) => transaction.space(SPACE).when_value(&self.key, token),
            None => transaction.space(SPACE).when(&self.key, WritePrecondition::Absent),
        }
    }
}

/// Reads and writes group records. Only a write creates their space.
pub(super) struct GroupStore {
    reader: Client,
    writer: Client,
}

impl GroupStore {
    pub(super) fn of(host: &Host) -> Self {
        Self { reader: space_client(host.client(), SPACE), writer: space_client(&host.space(), SPACE) }
    }

    pub(super) async fn load(&self, group_id: &str) -> Result<Option<GroupRecord>, Error> {
        let value = missing_space_as_empty(self.reader.get(key(RECORDS, group_id)).await)?;
        value.map(|value| decode(&value.bytes)).transpose()
    }

    pub(super) async fn is_current(&self, fence: &GroupFence) -> Result<bool, Error> {
        let value = missing_space_as_empty(self.reader.get(&fence.key).await)?;
        Ok(value.as_ref().map(|value| &value.bytes[..]) == fence.token.as_ref().map(String::as_bytes))
    }

    /// A transaction that `fence` guards.
    pub(super) fn transaction(&self, fence: &GroupFence) -> Transaction {
        fence.guard(self.writer.transaction())
    }

    /// Replaces the state that `fence` stands for; false if another has replaced it before.
    pub(super) async fn save(&self, fence: &GroupFence, record: &GroupRecord) -> Result<bool, Error> {
        let transaction = self.transaction(fence).put(&fence.key, &record.fencing_token);
        Ok(transaction.put(key(RECORDS, &record.group_id), record.encode()).commit().await?.held)
    }

    /// A transaction that deletes the state that `fence` stands for.
    pub(super) fn deletion(&self, fence: &GroupFence, group_id: &str) -> Transaction {
        self.transaction(fence).delete(&fence.key).delete(key(RECORDS, group_id))
    }

    pub(super) fn scan(&self) -> GroupScan {
        GroupScan(self.reader.scan(Range::prefix(RECORDS)))
    }
}

/// The records of all groups, page by page.
pub(super) struct GroupScan(Scan);

impl GroupScan {
    pub(super) async fn next_page(&mut self) -> Result<Option<Vec<GroupRecord>>, Error> {
        let page = missing_space_as_empty(self.0.next_page().await)?;
        page.map(|page| page.records.iter().map(|record| decode(&record.value)).collect()).transpose()
    }
}

fn decode(bytes: &[u8]) -> Result<GroupRecord, Error> {
    GroupRecord::decode(bytes).map_err(|error| Error::Rejected {
        code: Code::Internal,
        message: format!("the record of a consumer group is unreadable: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A restored group counts as just written, and its fence is left alone.
    #[test]
    fn a_restore_restarts_the_retention_of_groups() {
        let record = GroupRecord { group_id: "g".into(), written_ms: 7, ..GroupRecord::default() };
        let (mut value, mut token) = (record.encode(), b"token".to_vec());
        restart_retention(routing_key("g").as_bytes(), &mut value, 900).unwrap();
        restart_retention(key(FENCES, "g").as_bytes(), &mut token, 900).unwrap();
        assert_eq!(
            (decode(&value).unwrap(), &token[..]),
            (GroupRecord { written_ms: 900, ..record }, &b"token"[..])
        );
    }
}
