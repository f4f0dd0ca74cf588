//! What a restore and a give-up must know about stream jobs.

use crate::keys::{JOBS, SPACE};
use crate::position::{LogPosition, SourcePosition};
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
pub(crate) struct StreamAttachment;

impl TopicAttachment for StreamAttachment {
    fn plan_restore<'a>(
        &'a self,
        restore: &'a TopicRestore<'a>,
        plan: &'a mut TopicWritePlan,
    ) -> DataFuture<'a, ()> {
        Box::pin(async move {
            let mut scan = restore.destination.view.scan(SPACE, CHECKPOINTS.as_bytes());
            while let Some(record) = scan.try_next().await? {
                let Some((moved, notes)) = move_checkpoint(&record, restore) else { continue };
                let ViewRecord { key, value, .. } = record;
                let steps = vec![
                    KeyStep::require(SPACE, key.clone(), Some(value)),
                    KeyStep::write(SPACE, key.clone(), Some(moved.into())),
                ];
                plan.add(TopicWriteSubject::Key(key), steps);
                plan.warnings.extend(notes);
            }
            Ok(())
        })
    }
}

/// The new value and the warnings for a checkpoint in a predecessor of the restored topic.
fn move_checkpoint(record: &ViewRecord, restore: &TopicRestore<'_>) -> Option<(String, Vec<String>)> {
    let TopicRestore { source, destination, previous_id, .. } = restore;
    let (job, id) = (parse_job(&record.key)?, destination.id?);
    let mut checkpoint: StreamCheckpoint = from_json(&record.value)?;
    let SourcePosition::Log(position) = &mut checkpoint.position else { return None };
    let predecessors = [*previous_id, source.id.filter(|_| source.name == destination.name)];
    if position.topic_id == id || !predecessors.contains(&Some(position.topic_id)) {
        return None;
    }
    position.topic_id = id;
    let mut notes = lower_position(job, position, &restore.ends_for(id));
    notes.push(format!(
        "the stream job {job} reads the restored topic {}: start it again if it has failed",
        destination.name
    ));
    Some((to_json(&checkpoint), notes))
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

    /// A position changes only in the partition that has gone back.
    #[test]
    fn a_position_follows_its_partition_back() {
        let mut position = LogPosition { topic_id: 7, next: vec![50, 50], until: Some(vec![90, 90]) };
        assert_eq!(lower_position("sales", &mut position, &PartitionEnds::of_partition(7, 1, 10)).len(), 2);
        assert_eq!((position.next, position.until), (vec![50, 10], Some(vec![90, 10])));
    }
}
