//! What a restore and a give-up must know about stream jobs.

use crate::jobs::StreamJobRecord;
use crate::keys::{JOBS, SPACE, restored_source_key};
use crate::plan::{SourcePlan, StreamJobPlan};
use crate::position::{LogPosition, PositionUpdate, SourcePosition};
use crate::run::StreamCheckpoint;
use futures_util::TryStreamExt;
use service_host::dataset::{DataFuture, ViewRecord};
use service_host::topic_attachment::{
    KeyStep, TopicAttachment, TopicRestore, TopicWritePlan, TopicWriteSubject,
};
use service_host::{Automation, LoweredOffset, OffsetKeys, PartitionEnds};
use service_recipes::{from_json, to_json};
use service_work_engine::JOB_AUTOMATION;

const CHECKPOINTS: &str = "heads/";

pub(crate) const STREAM_JOBS: Automation = Automation::new(JOB_AUTOMATION.name, SPACE, JOBS);

pub(crate) const OFFSET_KEYS: &[OffsetKeys] = &[OffsetKeys::new(SPACE, CHECKPOINTS, lower_checkpoint)];

/// Points the jobs that read a topic at its restored successor. A position goes back no further than to the new end, because the
/// job's aggregates include the records before it. Restoring the jobs' space as well takes both back.
///
/// A busy job's checkpoint changes too often to be moved with the topic. So the topic appears together with the job's
/// [`restored_source_key`], and the job commits nothing until its checkpoint has the same id.
pub(crate) struct StreamAttachment;

impl TopicAttachment for StreamAttachment {
    fn plan_restore<'a>(
        &'a self,
        restore: &'a TopicRestore<'a>,
        plan: &'a mut TopicWritePlan,
    ) -> DataFuture<'a, ()> {
        Box::pin(async move {
            let Some(id) = restore.destination.id else { return Ok(()) };
            let mut scan = restore.destination.view.scan(SPACE, JOBS.as_bytes());
            while let Some(record) = scan.try_next().await? {
                if let Some(job) = find_reader(&record.value, restore.destination.name) {
                    plan_job(&job, id, restore, plan).await?;
                }
            }
            Ok(())
        })
    }
}

/// The name of a stored job, if it reads `topic`.
fn find_reader(value: &[u8], topic: &str) -> Option<String> {
    let description = from_json::<StreamJobRecord>(value)?.description;
    let is_reader = match StreamJobPlan::compile(&description).ok()?.source {
        SourcePlan::Topic(name) => name == topic,
        SourcePlan::Log(url) => url.name() == topic,
        _ => false,
    };
    is_reader.then_some(description.name)
}

async fn plan_job(
    job: &str,
    id: u64,
    restore: &TopicRestore<'_>,
    plan: &mut TopicWritePlan,
) -> Result<(), proto::Error> {
    let (cluster, marker) = (restore.destination.view, restored_source_key(job));
    let restored_source = if restore.replaces_records() {
        plan.add(
            TopicWriteSubject::Settings,
            vec![KeyStep::write(SPACE, marker, Some(id.to_string().into()))],
        );
        Some(id)
    } else {
        cluster.get(SPACE, marker.as_bytes()).await?.and_then(|record| from_json(&record.value))
    };
    let mut scan = cluster.scan(SPACE, format!("{CHECKPOINTS}{{stream/{job}}}/").as_bytes());
    while let Some(ViewRecord { key, value, .. }) = scan.try_next().await? {
        let Some(mut checkpoint) = from_json::<StreamCheckpoint>(&value) else { continue };
        let is_from_backup = matches!(&checkpoint.position, SourcePosition::Log(at) if at.topic_id != id && Some(at.topic_id) == restore.source.id);
        if checkpoint.restored_source == restored_source && !is_from_backup {
            continue;
        }
        checkpoint.restored_source = restored_source;
        plan.warnings.extend(move_checkpoint(
            job,
            &mut checkpoint,
            id,
            &restore.ends_for(id),
            restore.end_offsets.len(),
        ));
        plan.warnings.insert(format!(
            "the stream job {job} reads the restored topic {}: start it again if it has failed",
            restore.destination.name
        ));
        let steps = vec![
            KeyStep::require(SPACE, key.clone(), Some(value)),
            KeyStep::write(SPACE, key.clone(), Some(to_json(&checkpoint).into())),
        ];
        plan.add(TopicWriteSubject::Key(key), steps);
    }
    Ok(())
}

/// Moves a checkpoint into the topic `id`, and returns warnings. A message's number is its offset plus 1.
fn move_checkpoint(
    job: &str,
    checkpoint: &mut StreamCheckpoint,
    id: u64,
    ends: &PartitionEnds,
    partition_count: usize,
) -> Vec<String> {
    checkpoint.begun.retain(|record| match record.before {
        PositionUpdate::Number(number) => ends.end_below(id, 0, number).is_none(),
        PositionUpdate::Offset { partition, next } => ends.end_below(id, partition, next).is_none(),
        _ => true,
    });
    match &mut checkpoint.position {
        SourcePosition::Log(position) => {
            position.topic_id = id;
            let notes = lower_position(job, position, ends);
            // A read that names a partition which is gone would fail.
            position.next.truncate(partition_count);
            notes
        }
        SourcePosition::Topic(position) => {
            let mut offsets = LogPosition {
                topic_id: id,
                next: vec![position.next.saturating_sub(1)],
                until: position.until.map(|last| vec![last]),
            };
            let notes = lower_position(job, &mut offsets, ends);
            (position.next, position.until) = (offsets.next[0] + 1, offsets.until.map(|until| until[0]));
            notes
        }
        _ => Vec::new(),
    }
}

fn parse_job(key: &[u8]) -> Option<&str> {
    Some(str::from_utf8(key).ok()?.split_once("{stream/")?.1.split_once('}')?.0)
}

/// A running attempt fails at its next commit, and the next one starts from the lowered position.
fn lower_checkpoint(key: &[u8], value: &[u8], ends: &PartitionEnds) -> Option<LoweredOffset> {
    let job = parse_job(key)?;
    let mut checkpoint: StreamCheckpoint = from_json(value)?;
    let SourcePosition::Log(position) = &mut checkpoint.position else { return None };
    let notes = lower_position(job, position, ends);
    (!notes.is_empty()).then(|| LoweredOffset::new(to_json(&checkpoint), notes))
}

/// Also lowers the end of a batch, which would wait for records that are gone.
fn lower_position(job: &str, position: &mut LogPosition, ends: &PartitionEnds) -> Vec<String> {
    let LogPosition { topic_id, next, until } = position;
    let mut notes = Vec::new();
    for (what, offsets) in [("the stream job", Some(next)), ("the batch of the stream job", until.as_mut())] {
        for (index, offset) in (0..).zip(offsets.into_iter().flatten()) {
            if let Some(end) = ends.end_below(*topic_id, index, *offset) {
                notes.push(LoweredOffset::note(&format!("{what} {job}"), index, *offset, end));
                *offset = end;
            }
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::position::TopicPosition;

    /// A position changes only in the partition that has gone back.
    #[test]
    fn a_position_follows_its_partition_back() {
        let mut position = LogPosition { topic_id: 7, next: vec![50, 50], until: Some(vec![90, 90]) };
        assert_eq!(lower_position("sales", &mut position, &PartitionEnds::of_partition(7, 1, 10)).len(), 2);
        assert_eq!((position.next, position.until), (vec![50, 10], Some(vec![90, 10])));
    }

    /// Both kinds of position end up within the restored topic, and name only its partitions.
    #[test]
    fn a_checkpoint_moves_into_the_restored_topic() {
        let numbers = |next, until| SourcePosition::Topic(TopicPosition { next, until });
        let offsets = |topic_id, next| SourcePosition::Log(LogPosition { topic_id, next, until: None });
        for (before, after) in [
            (numbers(50, Some(90)), numbers(11, Some(10))),
            (numbers(4, None), numbers(4, None)),
            (offsets(6, vec![50, 50]), offsets(7, vec![10])),
        ] {
            let mut checkpoint = StreamCheckpoint::new(before);
            move_checkpoint("sales", &mut checkpoint, 7, &PartitionEnds::of_partition(7, 0, 10), 1);
            assert_eq!(checkpoint.position, after);
        }
    }
}
