//! A reader's position in one or all partitions of a topic. It reads committed records, waits for appends, and follows the
//! topic as it grows. It moves only when it returns a page, so a dropped call loses nothing.

use crate::lookup::{check_topic_id, read_bounds, to_problem};
use axum::http::StatusCode;
use client::log::ReadStart;
use common::btree::CollectBTree;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use schemars::JsonSchema;
use serde::Serialize;
use service_host::{BudgetHolder, Host, MemoryAccount, MemoryClass, Problem, RequestMemory, Reservation};
use service_partitions::{AppendWatch, Error, Isolation, Log, Partition, PartitionBounds, Record, Topic};
use service_recipes::stable_hash;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// A page takes no further partition's records once it has this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// The most partitions that are read at once.
const CONCURRENT_READS_MAX: usize = 8;

/// How often a waiting reader checks whether its topic has grown or was deleted.
const TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The pause of a stream whose read was refused.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct TopicCursor {
    log: Log,
    memory: RequestMemory,
    /// For pages until their client has them.
    responses: MemoryAccount,
    /// At most [`PAGE_BYTES`].
    pub(crate) page_bytes: usize,
    /// Never empty. If the cursor reads all partitions, they are here by index.
    partitions: Vec<Partition>,
    /// The next offset in each of `partitions`.
    offsets: Vec<u64>,
    reads_all: bool,
    /// Whether it continues after damaged records, instead of failing.
    pub(crate) skips_damaged: bool,
    /// Covers `partitions`; made on the first wait.
    watch: Option<AppendWatch>,
}

#[derive(Debug)]
pub(crate) struct TopicRecordPage {
    /// Records with their partitions and offsets.
    pub(crate) records: Vec<(u32, u64, Record)>,
    /// How many offsets retention removed before the cursor reached them.
    pub(crate) lost: u64,
    pub(crate) damaged: Vec<DamagedOffsets>,
    /// Covers the records and their encoding.
    pub(crate) memory: Reservation,
}

/// Offsets that a read has skipped because their chunk is lost.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct DamagedOffsets {
    partition: u32,
    /// The first of them.
    start_offset: u64,
    /// The offset after the last.
    end_offset: u64,
}

/// What one partition adds to a page.
struct PartitionRead {
    records: Vec<(u64, Record)>,
    next_offset: u64,
    lost: u64,
    damaged: Option<DamagedOffsets>,
    memory: Option<Reservation>,
}

impl TopicCursor {
    pub(crate) async fn open(
        host: &Host,
        holder: &BudgetHolder,
        topic: Arc<Topic>,
        partition: Option<u32>,
        from: &ReadStart,
    ) -> Result<Self, Problem> {
        let (log, memory) = (Log::of(host), host.memory().clone());
        let responses = memory.account("topics responses", MemoryClass::Read).with_holder(holder);
        let partitions = match partition {
            Some(index) => vec![Partition::new(topic.clone(), index).map_err(to_problem)?],
            None => topic.all_partitions().collect(),
        };
        if let ReadStart::Offsets(offsets) = from
            && let Some((highest, _)) = offsets.last_key_value()
        {
            Partition::new(topic, *highest).map_err(to_problem)?;
        }
        let reads_all = partition.is_none();
        let starts = partitions.iter().zip(read_bounds(&log, &partitions).await?);
        let starts: Vec<_> =
            starts.map(|(partition, bounds)| find_start(&log, partition, bounds, from, reads_all)).collect();
        let offsets = stream::iter(starts).buffered(CONCURRENT_READS_MAX).try_collect().await?;
        Ok(Self {
            log,
            memory,
            responses,
            page_bytes: PAGE_BYTES,
            partitions,
            offsets,
            reads_all,
            skips_damaged: false,
            watch: None,
        })
    }

    /// The `from` that continues after the last page.
    pub(crate) fn position(&self) -> String {
        ReadStart::Offsets(self.next_offsets()).to_string()
    }

    /// Where the cursor continues, by partition.
    pub(crate) fn next_offsets(&self) -> BTreeMap<u32, u64> {
        self.partitions
            .iter()
            .map(|partition| partition.index)
            .zip(self.offsets.iter().copied())
            .collect_map()
    }

    pub(crate) fn empty_page(&self) -> TopicRecordPage {
        TopicRecordPage { records: Vec::new(), lost: 0, damaged: Vec::new(), memory: self.responses.empty() }
    }

    /// As [`next_page`](Self::next_page) for a response that has begun, which waits for as long as the node is overloaded.
    pub(crate) async fn next_streamed_page(
        &mut self,
        records_max: usize,
        deadline: Option<Instant>,
    ) -> Result<TopicRecordPage, Problem> {
        loop {
            match self.next_page(records_max, deadline).await {
                Err(problem) if is_overload(&problem) => sleep(OVERLOAD_PAUSE).await,
                page => return page,
            }
        }
    }

    /// The next records, or a loss. The page is empty only if neither came before `deadline`; without one it waits for ever.
    pub(crate) async fn next_page(
        &mut self,
        records_max: usize,
        deadline: Option<Instant>,
    ) -> Result<TopicRecordPage, Problem> {
        loop {
            match self.read_page(records_max).await? {
                Some(page) if page.records.is_empty() && page.lost == 0 && page.damaged.is_empty() => {
                    continue;
                }
                Some(page) => return Ok(page),
                None if deadline.is_some_and(|deadline| Instant::now() >= deadline) => {
                    return Ok(self.empty_page());
                }
                None => {}
            }
            match &self.watch {
                // The watch must exist before the read that finds nothing.
                None => self.watch = Some(self.log.watch(&self.partitions)),
                Some(watch) => {
                    let check_at = Instant::now() + TOPIC_CHECK_INTERVAL;
                    // A timeout and an append both lead to the next read.
                    drop(
                        timeout_at(
                            deadline.map_or(check_at, |deadline| deadline.min(check_at)),
                            watch.changed(),
                        )
                        .await,
                    );
                }
            }
        }
    }

    /// `None` if the cursor is at the end of all its partitions. A page may be empty, because markers and aborted records
    /// take offsets too.
    async fn read_page(&mut self, records_max: usize) -> Result<Option<TopicRecordPage>, Problem> {
        self.follow_topic().await?;
        let bounds = read_bounds(&self.log, &self.partitions).await?;
        let mut behind: Vec<usize> =
            (0..bounds.len()).filter(|at| self.offsets[*at] < bounds[*at].stable_offset).collect();
        if behind.is_empty() {
            return Ok(None);
        }
        // Polls keep no state between them, so the position decides which partitions go first. None starves.
        let progress = self.offsets.iter().fold(0_u64, |sum, offset| sum.wrapping_add(*offset));
        let first = stable_hash(b"", progress) as usize % behind.len();
        behind.rotate_left(first);
        let is_decoded = |at: &usize| {
            self.log.is_within_decoded_batch(&self.partitions[*at], bounds[*at], self.offsets[*at])
        };
        if let Some(at) = behind.iter().copied().find(is_decoded) {
            behind = vec![at];
        } else if self.memory.held_bytes() > self.memory.capacity() / 2 {
            // The others would probably be read in vain.
            behind.truncate(1);
        }
        loop {
            match self.read_partitions(&behind, records_max).await {
                Err(problem) if is_overload(&problem) && behind.len() > 1 => behind.truncate(1),
                page => return page.map(Some),
            }
        }
    }

    /// Reads the partitions at these positions, a few at a time, until the page is full. Only a single one waits for memory, or
    /// readers would hold some partitions' records and wait for each other. The first is never left out.
    async fn read_partitions(
        &mut self,
        mut behind: &[usize],
        records_max: usize,
    ) -> Result<TopicRecordPage, Problem> {
        let (mut page, mut bytes, mut offsets) = (self.empty_page(), 0, self.offsets.clone());
        let (first, may_wait, mut is_short) = (behind[0], behind.len() == 1, false);
        while !is_short && !behind.is_empty() && page.records.len() < records_max && bytes < self.page_bytes {
            let room = records_max - page.records.len();
            let (now, later) = behind.split_at(behind.len().min(CONCURRENT_READS_MAX).min(room));
            let share = (room / now.len(), self.page_bytes / now.len());
            let read_at = |at: &usize| {
                read_partition(
                    &self.log,
                    &self.partitions[*at],
                    offsets[*at],
                    share,
                    self.skips_damaged,
                    may_wait,
                )
            };
            let reads: Vec<_> = now.iter().map(read_at).collect();
            for (at, read) in now.iter().zip(join_all(reads).await) {
                let read = match read {
                    Err(problem) if is_overload(&problem) && *at != first => {
                        is_short = true;
                        continue;
                    }
                    read => read?,
                };
                // A single record may be far larger than its share.
                if bytes >= self.page_bytes {
                    break;
                }
                bytes += read.records.iter().map(|(_, record)| record.memory_bytes()).sum::<usize>();
                let index = self.partitions[*at].index;
                page.records.extend(read.records.into_iter().map(|(offset, record)| (index, offset, record)));
                read.memory.into_iter().for_each(|memory| page.memory.merge(memory));
                page.lost += read.lost;
                page.damaged.extend(read.damaged);
                offsets[*at] = read.next_offset;
            }
            behind = later;
        }
        self.offsets = offsets;
        Ok(page)
    }

    /// Fails if the topic is gone, and adds its new partitions.
    async fn follow_topic(&mut self) -> Result<(), Problem> {
        let known = self.partitions[0].topic.clone();
        let topic = match self.log.topic(&known.name).await {
            Ok(topic) if topic.id == known.id => topic,
            // The cache may be older than the cursor.
            _ => self.log.fresh_topic(&known.name).await.map_err(to_problem)?,
        };
        check_topic_id(&topic, Some(known.id))?;
        if self.reads_all && topic.partitions > known.partitions {
            (self.partitions, self.watch) = (topic.all_partitions().collect(), None);
            self.offsets.resize(self.partitions.len(), 0);
        }
        Ok(())
    }
}

fn is_overload(problem: &Problem) -> bool {
    problem.status == StatusCode::TOO_MANY_REQUESTS
}

async fn find_start(
    log: &Log,
    partition: &Partition,
    bounds: PartitionBounds,
    from: &ReadStart,
    reads_all: bool,
) -> Result<u64, Problem> {
    let offset = match from {
        ReadStart::End => bounds.stable_offset,
        // One number for all partitions cannot suit each.
        ReadStart::Offset(offset) if reads_all => bounds.end_offset.min(*offset),
        ReadStart::Offset(offset) => *offset,
        ReadStart::Offsets(offsets) => offsets.get(&partition.index).copied().unwrap_or(bounds.start_offset),
        ReadStart::Time(unix_ms) => {
            let unix_ms = i64::try_from(*unix_ms).unwrap_or(i64::MAX);
            let found = log
                .offset_for_time(partition, unix_ms, Isolation::ReadCommitted)
                .await
                .map_err(to_problem)?;
            return Ok(found.map_or(bounds.stable_offset, |(offset, _)| offset));
        }
        _ => bounds.start_offset,
    };
    if offset > bounds.end_offset {
        let (index, end) = (partition.index, bounds.end_offset);
        return Err(Problem::bad_request(format!(
            "partition {index} ends at offset {end}, so a read cannot start at {offset}"
        )));
    }
    Ok(offset)
}

async fn read_partition(
    log: &Log,
    partition: &Partition,
    offset: u64,
    (records_max, bytes_max): (usize, usize),
    skips_damaged: bool,
    may_wait: bool,
) -> Result<PartitionRead, Problem> {
    let mut from = offset;
    loop {
        let read = match may_wait {
            true => log.read(partition, from, records_max, bytes_max).await,
            false => log.read_if_free(partition, from, records_max, bytes_max).await,
        };
        match read {
            Ok(mut page) => {
                return Ok(PartitionRead {
                    memory: page.take_memory(),
                    records: page.records,
                    next_offset: page.next_offset,
                    lost: from - offset,
                    damaged: None,
                });
            }
            Err(Error::DamagedRecords { partition, offsets, .. }) if skips_damaged => {
                let damaged =
                    Some(DamagedOffsets { partition, start_offset: offsets.start, end_offset: offsets.end });
                return Ok(PartitionRead {
                    records: Vec::new(),
                    next_offset: offsets.end,
                    lost: from - offset,
                    damaged,
                    memory: None,
                });
            }
            Err(Error::OffsetOutOfRange { start_offset, .. }) if from < start_offset => from = start_offset,
            Err(error) => return Err(to_problem(error)),
        }
    }
}
