//! What a restore and a give-up must know about stream jobs.

use crate::keys::{JOBS, SPACE};
use crate::position::{LogPosition, SourcePosition};
use crate::run::StreamCheckpoint;
use service_host::{Automation, LoweredOffset, OffsetKeys, PartitionEnds};
use service_recipes::{from_json, to_json};
use service_work_engine::JOB_AUTOMATION;

pub(crate) const STREAM_JOBS: Automation = Automation::new(JOB_AUTOMATION.name, SPACE, JOBS);

pub(crate) const OFFSET_KEYS: &[OffsetKeys] = &[OffsetKeys::new(SPACE, "heads/", lower_checkpoint)];

/// A running attempt fails at its next commit, and the next one starts from the lowered position.
fn lower_checkpoint(key: &[u8], value: &[u8], ends: &PartitionEnds) -> Option<LoweredOffset> {
    let (job, _) = str::from_utf8(key).ok()?.split_once("{stream/")?.1.split_once('}')?;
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
