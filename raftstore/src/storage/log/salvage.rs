//! Reads what is left of a stopped node's log. Unlike [recovery](super::recovery) it continues past damage, so a node must never
//! run on the result.
//!
//! Every segment begins with the groups' checkpoints. Lost records therefore cost a group nothing if a later snapshot covers them,
//! and otherwise leave a gap among its entries.

use super::index::SegmentUsageTable;
use super::quarantine::LogQuarantine;
use super::record::{GroupLogCheckpoint, OperationDecoder, RecordOwner, index_after};
use super::segment::{LogRecord, RecordReadError, RecordReader, parse_segment_name, segment_name};
use super::state::DurableLogState;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::storage::manifest::parse_table_name;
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
    /// `None` if it is unknown, and then any record counts.
    owner: Option<RecordOwner>,
    usage: SegmentUsageTable,
}

impl SalvagedLog {
    /// Reads all segments. Blocks for one at a time.
    pub(crate) async fn read(
        disk: &dyn Disk,
        owner: Option<RecordOwner>,
        quarantine: &LogQuarantine,
    ) -> Result<Self, StorageError> {
        let (quarantined, segments) = quarantine.split_segments(&disk.tables()?);
        let mut log = Self::read_segments(disk, owner, segments).await?;
        log.sequence = log.sequence.max(quarantine.last_sequence);
        match disk.read_mark() {
            Ok(Some(mark)) if mark > log.sequence => log.record_loss_up_to(mark),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => log.damage.push("the mark is lost, so the log may lack its end".to_owned()),
        }
        if !quarantine.groups.is_empty() {
            let old = Self::read_segments(disk, owner, quarantined).await?;
            log.groups.extend(old.groups.into_iter().filter(|(group, _)| quarantine.covers(*group)));
            log.damage.push(quarantine.cause.clone());
        }
        Ok(log)
    }

    /// A pending quarantine of the whole log, in addition to what `earlier` holds. Blocks likewise.
    ///
    /// # Errors
    /// If an intact record has an unknown format: the log of a later build is not damaged.
    pub(crate) async fn quarantine_all(
        disk: &dyn Disk,
        owner: Option<RecordOwner>,
        earlier: LogQuarantine,
        cause: String,
    ) -> Result<LogQuarantine, StorageError> {
        let log = Self::read(disk, owner, &earlier).await?;
        let (tables, mut groups) = (disk.tables()?, earlier.groups);
        let stored = log.groups.iter().filter(|(_, state)| state.checkpoint != GroupLogCheckpoint::default());
        groups.extend(stored.map(|(group, _)| *group));
        groups.extend(tables.iter().filter_map(|name| Some(parse_table_name(name)?.0)));
        // A quarantine ends with its last drop, whose record also makes the new log reach the mark.
        if groups.is_empty() {
            groups.insert(GroupId::CONTROLLER);
        }
        let last_segment =
            tables.iter().filter_map(|name| parse_segment_name(name)).fold(earlier.last_segment, u64::max);
        // Peers take a disk whose records go back for an older copy.
        let last_sequence = log.sequence.max(disk.read_mark().ok().flatten().unwrap_or(0));
        Ok(LogQuarantine { cause, groups, last_segment, last_sequence, is_pending: true })
    }

    async fn read_segments(
        disk: &dyn Disk,
        owner: Option<RecordOwner>,
        segments: Vec<u64>,
    ) -> Result<Self, StorageError> {
        let mut log = Self { owner, ..Self::default() };
        for segment in segments {
            match log.read_segment(disk, segment) {
                Err(StorageError::Disk(error)) if !error.is_full() => log.damage.push(error.to_string()),
                read => read?,
            }
            tokio::task::yield_now().await;
        }
        Ok(log)
    }

    fn read_segment(&mut self, disk: &dyn Disk, segment: u64) -> Result<(), StorageError> {
        let mut reader = RecordReader::new(disk.open(&segment_name(segment))?);
        loop {
            match reader.next() {
                Ok(None) => return Ok(()),
                Ok(Some(record)) if record.owner.zip(self.owner).is_some_and(|(found, own)| found != own) => {
                    self.damage.push(format!("another disk wrote records of {}", segment_name(segment)));
                    self.damage.dedup();
                }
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
