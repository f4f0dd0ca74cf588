//! Finds the record with a partition's highest timestamp. The entries' indexes name its run, so at most three runs are read:
//! that one, and the two that may hold records which the reader must not see.

use crate::entry::{Entry, IndexedBatchRange};
use crate::error::Error;
use crate::read_memory::ReadMemory;
use crate::reader::Isolation;
use crate::record_reader::{SCAN_BYTES, wait_for_memory};
use crate::store::LogStore;
use crate::topic::Partition;
use std::cmp::Reverse;
use std::ops::Range;

/// A timestamp and an offset, ordered so that the answer is the greatest.
type Candidate = (i64, Reverse<u64>);

pub(crate) async fn find(
    store: &LogStore,
    partition: &Partition,
    isolation: Isolation,
) -> Result<Option<(u64, i64)>, Error> {
    let bounds = store.state(partition).await?.bounds();
    let offsets = bounds.start_offset..isolation.end_offset(bounds);
    let mut search =
        MaxTimestampSearch { store, partition, offsets, memory: ReadMemory::new(&store.read_account) };
    loop {
        match search.search_entries().await {
            Err(_) if search.memory.is_short() => {
                wait_for_memory(store, &mut search.memory, || false).await?
            }
            found => return Ok(found?.map(|(timestamp_ms, Reverse(offset))| (offset, timestamp_ms))),
        }
    }
}

struct MaxTimestampSearch<'a> {
    store: &'a LogStore,
    partition: &'a Partition,
    offsets: Range<u64>,
    memory: ReadMemory,
}

impl MaxTimestampSearch<'_> {
    async fn search_entries(&mut self) -> Result<Option<Candidate>, Error> {
        self.memory.take(SCAN_BYTES)?;
        let Range { start, end } = self.offsets;
        let mut scan = self.store.scan_entries(self.partition, start);
        let (mut best, mut best_run) = (None, None::<(Entry, IndexedBatchRange)>);
        while let Some(entry) = scan.next().await?.filter(|entry| entry.header.base_offset < end) {
            let mut runs = entry.header.runs_from(start);
            while let [run, rest @ ..] = runs
                && run.base_offset < end
            {
                let run_end = rest.first().map_or(entry.header.end_offset, |next| next.base_offset);
                if run.base_offset < start || run_end > end {
                    best = best.max(self.search_run(&entry, *run).await?);
                } else if best_run
                    .as_ref()
                    .is_none_or(|(_, best)| run.max_timestamp_ms > best.max_timestamp_ms)
                {
                    best_run = Some((entry.clone(), *run));
                }
                runs = rest;
            }
        }
        let Some((entry, run)) = best_run else { return Ok(best) };
        Ok(best.max(self.search_run(&entry, run).await?))
    }

    /// A run that is lost answers with its first offset, as in a lookup by time.
    async fn search_run(
        &mut self,
        entry: &Entry,
        run: IndexedBatchRange,
    ) -> Result<Option<Candidate>, Error> {
        let stored_bytes = entry.read_memory_bytes(&[run]);
        self.memory.take(stored_bytes)?;
        let Some(batches) = self.store.read_intact_runs(self.partition, entry, &[run]).await? else {
            return Ok(Some((run.max_timestamp_ms, Reverse(run.base_offset.max(self.offsets.start)))));
        };
        let mut best = None;
        for batch in batches {
            let at_best = Some((batch.max_timestamp_ms(), Reverse(batch.base_offset())));
            if batch.base_offset() >= self.offsets.end || at_best <= best {
                continue;
            }
            // Compaction may leave an empty batch, which the index counts.
            if batch.record_count() == 0 && batch.base_offset() >= self.offsets.start {
                best = at_best;
            }
            let decoded = self.memory.decode(&batch).await?;
            for record in decoded.records_from(self.offsets.start) {
                let record = record?;
                best = best.max(Some((record.timestamp_ms(), Reverse(record.offset()))));
            }
            self.memory.give_back(decoded.memory_bytes());
        }
        self.memory.give_back(stored_bytes);
        Ok(best)
    }
}
