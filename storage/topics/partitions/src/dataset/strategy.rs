//! Decides whether a restore replaces a topic's records, and refuses one that would lose any without `--replace`.

use super::groups::read_renamed_groups;
use super::records::RecordCursor;
use super::stored_topic::{Attachments, StoredTopic};
use crate::error::Error;
use crate::keys::{self, SPACE};
use crate::topic::{Topic, check_not_internal, check_topic_name};
use client::{Consistency, Value, WritePrecondition};
use futures_util::TryStreamExt;
use proto::{Code, FormatLevel};
use service_host::dataset::{DatasetRestore, ItemClass, ItemFilter};
use std::cmp::Ordering;

/// A topic on both sides.
pub(super) struct TopicComparison<'a> {
    pub(super) source: StoredTopic<'a>,
    pub(super) current: StoredTopic<'a>,
    /// Those of the source's partitions.
    pub(super) end_offsets: Vec<u64>,
    /// Whether a new topic takes the place of the current one.
    pub(super) needs_rebuild: bool,
    /// Without `--replace`, the current heads from before their records were compared.
    pub(super) unchanged_heads: Vec<(String, WritePrecondition)>,
    pub(super) warnings: Vec<String>,
}

/// Which sides have records that the other lacks.
#[derive(Default)]
struct RecordSurplus {
    in_backup: bool,
    in_cluster: bool,
}

fn refusal(message: String) -> Error {
    proto::Error::new(Code::BadRequest, message).into()
}

pub(super) fn newer_records_refusal(name: &str) -> Error {
    refusal(format!(
        "the topic {name} has records that the backup lacks: discard them with --replace, or restore beside them with --as NAME"
    ))
}

pub(super) async fn compare_topics<'a>(
    restore: &DatasetRestore<'a>,
    attachments: Attachments<'a>,
) -> Result<TopicComparison<'a>, Error> {
    let name = &restore.destination.dataset;
    let source = StoredTopic::read(restore.backup, attachments, &restore.source.dataset).await?;
    let current = StoredTopic::read(restore.cluster, attachments, name).await?;
    check_request(restore, &source, &current)?;
    if source.name != current.name {
        read_renamed_groups(source.viewed(), name).await?;
    }
    let mut end_offsets = Vec::new();
    for index in 0..source.partition_count() {
        end_offsets.push(source.require_partition(index).await?.state.head.end_offset);
    }
    let (mut unchanged_heads, mut warnings) = (Vec::new(), Vec::new());
    let has_other_shape = source.partition_count() != current.partition_count();
    let needs_rebuild = if source.topic.is_none() || current.topic.is_none() {
        source.topic.is_some()
    } else if !has_other_shape && !has_changed_partitions(restore).await? {
        false
    } else if restore.replaces {
        true
    } else {
        unchanged_heads = read_heads(restore, &current).await?;
        let has_newer_records = check_records(&source, &current).await?;
        warnings.extend(has_newer_records.then(|| {
            format!("the topic {name} has all records of the backup, and keeps its newer ones; --replace discards those")
        }));
        !has_newer_records
    };
    if needs_rebuild && current.topic.is_some() {
        warnings.push(format!(
            "the topic {name} gets a new id: restart consumers that are in no group and do not check leader epochs"
        ));
    }
    Ok(TopicComparison { source, current, end_offsets, needs_rebuild, unchanged_heads, warnings })
}

fn check_request(
    restore: &DatasetRestore<'_>,
    source: &StoredTopic<'_>,
    current: &StoredTopic<'_>,
) -> Result<(), Error> {
    let name = current.name;
    if restore.source.items != ItemFilter::All {
        return Err(refusal(format!(
            "a topic is restored as a whole, without --prefix or --key: {}",
            source.name
        )));
    }
    // Older nodes would never free an abandoned copy.
    if restore.level < FormatLevel::GUARDED_RESTORES {
        return Err(refusal(format!("restoring a single topic needs `flotilla upgrade finish`: {name}")));
    }
    if source.topic.iter().chain(&current.topic).any(|topic| topic.is_reserved) {
        return Err(refusal(format!(
            "pub/sub is still moving the topic to the log, in the backup or in the cluster: {name}"
        )));
    }
    if name != source.name {
        check_not_internal(name)?;
        check_topic_name(name)?;
    }
    Ok(())
}

async fn has_changed_partitions(restore: &DatasetRestore<'_>) -> Result<bool, Error> {
    let mut changes = restore.changes.read_changes();
    while let Some(change) = changes.try_next().await? {
        if change.wanted.or(change.current).is_some_and(|item| item.class == ItemClass::Contents) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn read_heads(
    restore: &DatasetRestore<'_>,
    current: &StoredTopic<'_>,
) -> Result<Vec<(String, WritePrecondition)>, Error> {
    let (client, mut heads) =
        (restore.client.space(SPACE).with_consistency(Consistency::Linearizable), Vec::new());
    for partition in current.topic.iter().flat_map(Topic::all_partitions) {
        let key = keys::head(&partition);
        let unchanged = Value::unchanged(client.get(&key).await?.as_ref());
        heads.push((key, unchanged));
    }
    Ok(heads)
}

/// Whether the cluster has records that the backup lacks. Fails if the reverse is true as well.
async fn check_records(source: &StoredTopic<'_>, current: &StoredTopic<'_>) -> Result<bool, Error> {
    let mut surplus = RecordSurplus::default();
    for index in 0..source.partition_count().max(current.partition_count()) {
        match (source.settle(index).await?, current.settle(index).await?) {
            (Some(wanted), Some(found)) => {
                surplus.in_backup |= wanted.state.head.end_offset > found.state.head.end_offset;
                // An open transaction may yet commit.
                surplus.in_cluster |= !found.added.is_empty();
                surplus
                    .compare(RecordCursor::new(source.view, wanted), RecordCursor::new(current.view, found))
                    .await?;
            }
            (None, Some(found)) => {
                surplus.in_cluster |= found.state.head.end_offset > found.state.tail.start_offset
            }
            (_, None) => surplus.in_backup = true,
        }
        if surplus.in_backup && surplus.in_cluster {
            return Err(newer_records_refusal(current.name));
        }
    }
    Ok(surplus.in_cluster)
}

impl RecordSurplus {
    async fn compare(
        &mut self,
        mut backup: RecordCursor<'_>,
        mut cluster: RecordCursor<'_>,
    ) -> Result<(), Error> {
        let (mut wanted, mut found) = (backup.next_record().await?, cluster.next_record().await?);
        while let (Some(left), Some(right)) = (&wanted, &found) {
            let (order, differs) = (left.0.cmp(&right.0), left != right);
            if order != Ordering::Greater {
                self.in_backup |= differs;
                wanted = backup.next_record().await?;
            }
            if order != Ordering::Less {
                self.in_cluster |= differs;
                found = cluster.next_record().await?;
            }
        }
        self.in_backup |= wanted.is_some();
        self.in_cluster |= found.is_some();
        Ok(())
    }
}
