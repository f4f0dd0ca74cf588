//! Reads what is left of a stopped node's log. Unlike [recovery](super::recovery) it continues past damage, so a node must never
//! run on the result.
//!
//! Every segment begins with the groups' checkpoints. Lost records therefore cost a group nothing if a later snapshot covers them,
//! and otherwise leave a gap among its entries.

use super::index::SegmentUsageTable;
use super::record::{OperationDecoder, index_after};
use super::segment::{LogRecord, RecordReadError, RecordReader, parse_segment_name, segment_name};
use super::state::DurableLogState;
use crate::disk::Disk;
use crate::error::StorageError;
use proto::GroupId;
use std::collections::BTreeMap;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct SalvagedLog {
    pub(crate) groups: BTreeMap<GroupId, DurableLogState>,
    /// What was durable and is lost. A write that a crash cut short is not.
    pub(crate) damage: Vec<String>,
    /// The last record read; 0 before the first.
    pub(crate) sequence: u64,
    usage: SegmentUsageTable,
}

impl SalvagedLog {
    /// Reads all segments. Blocks for one at a time.
    pub(crate) async fn read(disk: &dyn Disk) -> Result<Self, StorageError> {
        let mut segments: Vec<u64> =
            disk.tables()?.iter().filter_map(|name| parse_segment_name(name)).collect();
        segments.sort_unstable();
        let mut log = Self::default();
        for segment in segments {
            match log.read_segment(disk, segment) {
                Err(StorageError::Disk(error)) if !error.is_full() => log.damage.push(error.to_string()),
                read => read?,
            }
            tokio::task::yield_now().await;
        }
        match disk.read_mark() {
            Ok(Some(mark)) if mark > log.sequence => log.record_loss_up_to(mark),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => log.damage.push("the mark is lost, so the log may lack its end".to_owned()),
        }
        Ok(log)
    }

    fn read_segment(&mut self, disk: &dyn Disk, segment: u64) -> Result<(), StorageError> {
        let mut reader = RecordReader::new(disk.open(&segment_name(segment))?);
        loop {
            match reader.next() {
                Ok(None) => return Ok(()),
                Ok(Some(record)) => self.apply_record(segment, record)?,
                // The next record or the mark shows whether this one was durable.
                Err(RecordReadError::Damaged { .. }) => {}
                Err(RecordReadError::Disk(error)) => return Err(error.into()),
            }
        }
    }

    fn apply_record(
        &mut self,
        segment: u64,
        LogRecord { sequence, body, .. }: LogRecord,
    ) -> Result<(), StorageError> {
        if self.sequence > 0 && sequence > self.sequence + 1 {
            self.record_loss_up_to(sequence - 1);
            // The lost records may have replaced uncommitted entries, and later ones must not continue those.
            for DurableLogState { index, checkpoint, .. } in self.groups.values_mut() {
                index.truncate_from(index_after(checkpoint.committed.as_ref()), &mut self.usage);
            }
        }
        self.sequence = sequence;
        for operation in OperationDecoder::new(body) {
            let unknown = |why| RecordReadError::Damaged { sequence, why }.into_storage_error(segment);
            let (group, operation) = operation.map_err(|error| unknown(error.to_string()))?;
            self.groups.entry(group).or_default().apply_durable_operation(
                &operation,
                segment,
                sequence,
                &mut self.usage,
            );
        }
        Ok(())
    }

    fn record_loss_up_to(&mut self, last: u64) {
        self.damage.push(format!("records {} to {last} of the log are lost", self.sequence + 1));
    }
}
