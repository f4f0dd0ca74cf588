//! The records of a partition as a `read_committed` consumer gets them, however they are divided into entries.

use super::stored_topic::SettledPartition;
use crate::entry::Entry;
use crate::error::Error;
use crate::keys::{self, SPACE};
use crate::reader::is_aborted;
use crate::state::AbortedTransactionRecord;
use crate::store::concatenate;
use bytes::Bytes;
use chunks::Blob;
use futures_util::TryStreamExt;
use proto::Code;
use record_batch::{Record, RecordBatch};
use service_host::dataset::{DataStream, DataView, ViewRecord};
use std::collections::{BTreeMap, VecDeque};

/// Reads up to the end that the partition had when it was settled. In a cluster, maintenance may replace entries meanwhile.
pub(super) struct RecordCursor<'a> {
    view: &'a dyn DataView,
    prefix: String,
    /// `None` after the last stored entry.
    entries: Option<DataStream<'a, ViewRecord>>,
    stored_end_offset: u64,
    added: VecDeque<Entry>,
    aborts: BTreeMap<(i64, u64), AbortedTransactionRecord>,
    batches: VecDeque<RecordBatch>,
    records: VecDeque<(u64, Record)>,
    /// The batches below it are done.
    offset: u64,
    /// Those of the entries so far.
    pub(super) blobs: Vec<Blob>,
    /// The first blob that was passed over, and why.
    pub(super) damage: Option<(Blob, proto::Error)>,
}

impl<'a> RecordCursor<'a> {
    pub(super) fn new(view: &'a dyn DataView, settled: SettledPartition) -> Self {
        let SettledPartition { partition, state, aborts, added } = settled;
        let prefix = keys::entries(&partition);
        Self {
            view,
            entries: Some(view.scan(SPACE, prefix.as_bytes())),
            prefix,
            stored_end_offset: added.first().map_or(state.head.end_offset, |first| first.header.base_offset),
            added: added.into(),
            aborts,
            batches: VecDeque::new(),
            records: VecDeque::new(),
            offset: state.tail.start_offset,
            blobs: Vec::new(),
            damage: None,
        }
    }

    /// The next record with its offset. Fails at a lost chunk.
    pub(super) async fn next_record(&mut self) -> Result<Option<(u64, Record)>, Error> {
        let next = self.next_intact_record().await?;
        self.damage.take().map_or(Ok(next), |(_, error)| Err(error.into()))
    }

    pub(super) async fn next_intact_record(&mut self) -> Result<Option<(u64, Record)>, Error> {
        while self.records.is_empty() {
            if let Some(batch) = self.batches.pop_front() {
                self.decode_batch(&batch)?;
            } else if self.entries.is_some() {
                self.read_stored_entry().await?;
            } else if let Some(entry) = self.added.pop_front() {
                self.batches = entry.split_runs(&entry.header.runs, &entry.inline, 0)?.into();
            } else {
                break;
            }
        }
        Ok(self.records.pop_front())
    }

    fn decode_batch(&mut self, batch: &RecordBatch) -> Result<(), Error> {
        let next_abort =
            batch.producer().and_then(|it| self.aborts.range((it.id, batch.base_offset())..).next());
        if !batch.is_control() && !next_abort.is_some_and(|(_, abort)| is_aborted(batch, &[*abort])) {
            self.records = batch.records()?.into();
            self.records.retain(|(offset, _)| *offset >= self.offset);
        }
        self.offset = self.offset.max(batch.end_offset());
        Ok(())
    }

    async fn read_stored_entry(&mut self) -> Result<(), Error> {
        let Some(mut entries) = self.entries.take() else { return Ok(()) };
        let Some(record) = entries.try_next().await? else { return Ok(()) };
        let entry = Entry::decode(&record.key, &record.value)?;
        self.entries = (entry.header.end_offset < self.stored_end_offset).then_some(entries);
        self.blobs.extend(entry.header.blob);
        if entry.header.end_offset <= self.offset {
            return Ok(());
        }
        let stored = match entry.header.blob {
            None => entry.inline.clone(),
            Some(blob) => match read_blob(self.view, blob).await {
                Ok(stored) => stored,
                Err(error) => return self.recover(&record, blob, error).await,
            },
        };
        self.batches = entry.split_runs(&entry.header.runs, &stored, 0)?.into();
        self.batches.retain(|batch| batch.base_offset() < self.stored_end_offset);
        Ok(())
    }

    /// Scans again if maintenance has replaced the entry whose blob could not be read.
    async fn recover(&mut self, entry: &ViewRecord, blob: Blob, error: proto::Error) -> Result<(), Error> {
        if self.view.get(SPACE, &entry.key).await?.is_none_or(|now| now.value != entry.value) {
            self.entries = Some(self.view.scan(SPACE, self.prefix.as_bytes()));
            self.blobs.clear();
        } else if matches!(error.code, Code::Internal | Code::NotFound) {
            self.damage.get_or_insert((blob, error));
        } else {
            return Err(error.into());
        }
        Ok(())
    }
}

async fn read_blob(view: &dyn DataView, blob: Blob) -> Result<Bytes, proto::Error> {
    let mut chunks = Vec::new();
    for number in 0..blob.chunk_count() {
        chunks.push(view.read_chunk(blob, number).await?);
    }
    Ok(concatenate(chunks))
}
