//! A replica's running hash and its latest reports.
//!
//! A command may discard a value that the hash has yet to read. So the machine's terms are taken, and their files pinned, under the same
//! hold of the machine's lock. The locks here are taken after that one.

use super::report::{VerificationReport, VerificationRequest};
use crate::locks::lock_mutex;
use crate::machine::Machine;
use crate::machine::hash::{HashStep, StateHash, ValueHasher};
use crate::values::read::PinnedValue;
use crate::values::replica::ReplicaValues;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// How many reports a replica keeps.
const REPORTS_MAX: usize = 32;

/// How much of the machine is passed under one hold of its lock.
const STEP_BYTES: u64 = 96 << 10;

/// The most that is read at once, unless one value is larger.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_VALUES: usize = 1_024;

/// The most memory of the reads that wait. Beyond it the hash is given up, because writes must not wait for the disk. The pass
/// goes on, and reads the values as it finds them.
const QUEUE_BYTES_MAX: usize = 8 << 20;

/// The memory of a waiting read beside its value's id.
const READ_OVERHEAD_BYTES: usize = 192;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct VerificationState {
    /// False while a start replays the log.
    pub(super) is_enabled: AtomicBool,
    /// Whether the machine gathers terms. Changes only under its write lock.
    is_hashing: AtomicBool,
    terms: Mutex<PendingTerms>,
    /// Held while this replica proposes a verification, so that callers do not log entries that would be ignored.
    pub(crate) proposing: tokio::sync::Mutex<()>,
    /// The oldest first. Only the last may be unfinished.
    pub(crate) reports: watch::Sender<VecDeque<VerificationReport>>,
}

/// The terms that the task has not taken yet.
#[derive(Default)]
struct PendingTerms {
    sum: StateHash,
    passed_bytes: u64,
    reads: VecDeque<PendingRead>,
    /// The memory of `reads`.
    queue_bytes: usize,
    /// Whether reads were dropped, which makes the sum wrong.
    is_outpaced: bool,
    interruption: Option<&'static str>,
}

struct PendingRead {
    value: PinnedValue,
    range: Range<usize>,
    hasher: ValueHasher,
    queue_bytes: usize,
}

/// Terms for the task.
#[derive(Default)]
pub(super) struct TermBatch {
    pub(super) sum: StateHash,
    pub(super) passed_bytes: u64,
    pub(super) values: Vec<PinnedValue>,
    /// For each of `values`, with the offset of its bytes.
    pub(super) hashers: Vec<(ValueHasher, usize)>,
    pub(super) is_outpaced: bool,
    pub(super) is_last: bool,
}

impl VerificationState {
    /// Begins a verification of the state after entry `index`, unless it is known or another is running.
    pub(crate) fn begin(
        &self,
        request: VerificationRequest,
        index: u64,
        machine: &mut dyn Machine,
        values: &ReplicaValues,
    ) {
        let is_free = self.reports.borrow().iter().all(|it| it.is_done && it.request.id != request.id);
        if !is_free || !self.is_enabled.load(Ordering::Relaxed) {
            return;
        }
        self.is_hashing.store(true, Ordering::Relaxed);
        let step = machine.hash_begin(request.part);
        self.add_terms(step, false, machine, values);
        self.reports.send_modify(|reports| {
            if reports.len() == REPORTS_MAX {
                reports.pop_front();
            }
            reports.push_back(VerificationReport { request, index, ..VerificationReport::default() });
        });
    }

    /// Takes the machine's terms, after it has passed `bytes_max` more.
    pub(crate) fn collect_terms(&self, bytes_max: u64, machine: &mut dyn Machine, values: &ReplicaValues) {
        if self.is_hashing.load(Ordering::Relaxed) {
            let step = machine.hash_next(bytes_max);
            self.add_terms(step, bytes_max == 0, machine, values);
        }
    }

    /// The next terms, or why there will be none. The machine goes on only while the reads keep up.
    pub(super) fn next_batch(
        &self,
        machine: &mut dyn Machine,
        values: &ReplicaValues,
    ) -> Result<TermBatch, &'static str> {
        let has_room = lock_mutex(&self.terms).reads.len() < BATCH_VALUES;
        self.collect_terms(if has_room { STEP_BYTES } else { 0 }, machine, values);
        let mut terms = lock_mutex(&self.terms);
        if let Some(why) = terms.interruption {
            return Err(why);
        }
        let (sum, passed_bytes) = (std::mem::take(&mut terms.sum), std::mem::take(&mut terms.passed_bytes));
        let (mut batch, mut bytes) = (TermBatch { sum, passed_bytes, ..TermBatch::default() }, 0);
        while bytes < BATCH_BYTES
            && batch.values.len() < BATCH_VALUES
            && let Some(read) = terms.reads.pop_front()
        {
            terms.queue_bytes -= read.queue_bytes;
            bytes += read.range.len();
            batch.hashers.push((read.hasher, read.range.start));
            batch.values.push(read.value);
        }
        batch.is_outpaced = terms.is_outpaced;
        batch.is_last = terms.reads.is_empty() && !self.is_hashing.load(Ordering::Relaxed);
        Ok(batch)
    }

    /// Ends the hash, finished or not, and releases its files.
    pub(super) fn end_hash(&self, machine: &mut dyn Machine) {
        self.stop_gathering(machine);
        *lock_mutex(&self.terms) = PendingTerms::default();
    }

    fn stop_gathering(&self, machine: &mut dyn Machine) {
        self.is_hashing.store(false, Ordering::Relaxed);
        machine.hash_end();
    }

    fn add_terms(
        &self,
        step: HashStep,
        is_from_writes: bool,
        machine: &mut dyn Machine,
        values: &ReplicaValues,
    ) {
        let has_ended = step.is_complete || step.is_interrupted;
        lock_mutex(&self.terms).add(step, is_from_writes, values);
        if has_ended {
            self.stop_gathering(machine);
        }
    }
}

impl PendingTerms {
    fn add(&mut self, step: HashStep, is_from_writes: bool, values: &ReplicaValues) {
        self.sum += step.sum;
        self.passed_bytes += step.passed_bytes;
        for (value, hasher) in step.reads {
            if is_from_writes && (self.is_outpaced || self.queue_bytes > QUEUE_BYTES_MAX) {
                self.is_outpaced = true;
                break;
            }
            let (range, queue_bytes) = (value.range(), value.id.len() + READ_OVERHEAD_BYTES);
            self.queue_bytes += queue_bytes;
            self.reads.push_back(PendingRead { value: values.pin(value), range, hasher, queue_bytes });
        }
        if step.is_interrupted {
            self.interruption = Some("a snapshot or a shard move replaced its data");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{RaftConfig, StorageConfig};
    use crate::disk::SimulatedDisk;
    use crate::machine::tiered::ColdValue;
    use crate::storage::{NodeIdentity, NodeStorage};
    use proto::{GroupId, NodeId};
    use std::sync::Arc;

    /// Once writes have filled the queue they add no more reads, even if it empties, and the pass goes on.
    #[tokio::test(start_paused = true)]
    async fn a_pass_outlasts_any_overwrites() {
        let identity = NodeIdentity { cluster: "test".into(), node: NodeId(1) };
        let storage =
            NodeStorage::open_storage(Arc::new(SimulatedDisk::new()), identity, StorageConfig::default())
                .await
                .unwrap();
        let values = ReplicaValues::new(storage.value_store().clone(), GroupId(1), &RaftConfig::default());
        let value = ColdValue::new(vec![0; QUEUE_BYTES_MAX / 2], values.lock_files().append(b"cold"));
        let step =
            || HashStep { reads: vec![(value.clone(), ValueHasher::new(b"key"))], ..HashStep::default() };
        let mut terms = PendingTerms::default();
        for expected in [(1, false), (2, false), (2, true)] {
            terms.add(step(), true, &values);
            assert_eq!((terms.reads.len(), terms.is_outpaced), expected);
        }
        (terms.reads, terms.queue_bytes) = (VecDeque::new(), 0);
        for (is_from_writes, reads) in [(true, 0), (false, 1)] {
            terms.add(step(), is_from_writes, &values);
            assert_eq!((terms.reads.len(), terms.interruption), (reads, None));
        }
    }
}
