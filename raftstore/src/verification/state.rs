//! A replica's running hash and its latest reports.
//!
//! A command may discard a value that the hash has yet to read. So the machine's terms are taken, and their files pinned, under the same
//! hold of the machine's lock. The locks here are taken after that one.
//!
//! Applying never waits for those reads. While too many are queued, the replica takes no new entries into its log instead.

use super::report::{VerificationReport, VerificationRequest};
use crate::locks::lock_mutex;
use crate::values::read::PinnedValue;
use crate::values::replica::ReplicaValues;
use raftstore_machine::{DeferredHashTerm, HashStep, Machine, StateHash, ValueHasher};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How many reports a replica keeps.
const REPORTS_MAX: usize = 32;

/// How much of the machine is passed under one hold of its lock.
const STEP_BYTES: u64 = 96 << 10;

/// The most that is read at once, unless one value is larger.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_VALUES: usize = 1_024;

/// New entries wait while the queued reads of overwritten values take this much memory, and check at this interval.
const BACKPRESSURE_BYTES: usize = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An entry that has waited this long interrupts the verification: a read that hangs must not stop the group's writes.
const BACKPRESSURE_TIMEOUT: Duration = Duration::from_secs(2);

/// The entries that are in the log by then may fill the queue up to this. More interrupts the verification.
const QUEUE_BYTES_MAX: usize = 8 << 20;

/// The memory of a waiting read beside its value's id: itself, and what the allocator adds to its id and its list of files.
const READ_OVERHEAD_BYTES: usize = size_of::<PendingRead>() + 48;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct VerificationState {
    /// False while a start replays the log, and once the replica has stopped.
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
    /// The values that the pass has reached, and those that commands have changed ahead of it.
    passed: VecDeque<PendingRead>,
    overwritten: VecDeque<PendingRead>,
    /// The two queues take turns, so that writes cannot starve the pass.
    is_turn_of_pass: bool,
    /// The memory of `overwritten`.
    queue_bytes: usize,
    /// The entries that were admitted since the last batch. They stand in for their reads, which are known only once they are applied.
    admitted_bytes: usize,
    interruption: Option<&'static str>,
}

struct PendingRead {
    value: PinnedValue,
    range: Range<usize>,
    hasher: ValueHasher,
    tail: StateHash,
    queue_bytes: usize,
}

/// Terms for the task.
#[derive(Default)]
pub(super) struct TermBatch {
    pub(super) sum: StateHash,
    pub(super) passed_bytes: u64,
    pub(super) values: Vec<PinnedValue>,
    /// For each of `values`, with the offset of its bytes and the term of those that follow them.
    pub(super) hashers: Vec<(ValueHasher, usize, StateHash)>,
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

    /// Waits until the log may take entries of `bytes`. A leader passes 0, because it has few entries in flight.
    pub(crate) async fn wait_for_room(&self, bytes: usize) {
        let mut waiting_since = None;
        while self.is_hashing.load(Ordering::Relaxed)
            && self.is_enabled.load(Ordering::Relaxed)
            && !lock_mutex(&self.terms).try_admit(bytes)
        {
            if waiting_since.get_or_insert_with(Instant::now).elapsed() >= BACKPRESSURE_TIMEOUT {
                return lock_mutex(&self.terms).admit_or_interrupt(bytes);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The next terms, or why there will be none. The machine goes on only while the reads keep up.
    pub(super) fn next_batch(
        &self,
        machine: &mut dyn Machine,
        values: &ReplicaValues,
    ) -> Result<TermBatch, &'static str> {
        let has_room = lock_mutex(&self.terms).passed.len() < BATCH_VALUES;
        self.collect_terms(if has_room { STEP_BYTES } else { 0 }, machine, values);
        let mut terms = lock_mutex(&self.terms);
        if let Some(why) = terms.interruption {
            return Err(why);
        }
        let mut batch = terms.take_batch();
        batch.is_last = terms.passed.is_empty()
            && terms.overwritten.is_empty()
            && !self.is_hashing.load(Ordering::Relaxed);
        Ok(batch)
    }

    /// Ends the hash, finished or not, and releases its files.
    pub(super) fn end_hash(&self, machine: &mut dyn Machine) {
        self.stop_gathering(machine);
        *lock_mutex(&self.terms) = PendingTerms::default();
    }

    /// Acts as a hash whose reads hang behind a full queue.
    #[cfg(test)]
    pub(crate) fn simulate_hung_reads(&self) {
        self.is_hashing.store(true, Ordering::Relaxed);
        lock_mutex(&self.terms).queue_bytes = BACKPRESSURE_BYTES;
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
    fn try_admit(&mut self, bytes: usize) -> bool {
        let has_room = self.queue_bytes + self.admitted_bytes < BACKPRESSURE_BYTES;
        if has_room && !self.overwritten.is_empty() {
            self.admitted_bytes += bytes;
        }
        has_room || self.interruption.is_some()
    }

    /// Looks again, because the hash may just have ended, and the next one must not inherit the interruption.
    fn admit_or_interrupt(&mut self, bytes: usize) {
        if !self.try_admit(bytes) {
            self.interruption = Some("its disk reads too slowly beside the writes");
        }
    }

    fn take_batch(&mut self) -> TermBatch {
        self.admitted_bytes = 0;
        self.is_turn_of_pass =
            self.overwritten.is_empty() || !(self.is_turn_of_pass || self.passed.is_empty());
        let (sum, passed_bytes) = (std::mem::take(&mut self.sum), std::mem::take(&mut self.passed_bytes));
        let (mut batch, mut bytes) = (TermBatch { sum, passed_bytes, ..TermBatch::default() }, 0);
        let queue = if self.is_turn_of_pass { &mut self.passed } else { &mut self.overwritten };
        while bytes < BATCH_BYTES
            && batch.values.len() < BATCH_VALUES
            && let Some(read) = queue.pop_front()
        {
            self.queue_bytes -= read.queue_bytes;
            bytes += read.range.len();
            batch.hashers.push((read.hasher, read.range.start, read.tail));
            batch.values.push(read.value);
        }
        batch
    }

    fn add(&mut self, step: HashStep, is_from_writes: bool, values: &ReplicaValues) {
        self.sum += step.sum;
        self.passed_bytes += step.passed_bytes;
        for DeferredHashTerm { value, hasher, tail } in step.reads {
            if self.queue_bytes > QUEUE_BYTES_MAX {
                self.interruption =
                    Some("a burst of writes replaced more values than it can queue for reading");
                break;
            }
            let (queue, queue_bytes) = match is_from_writes {
                true => (&mut self.overwritten, value.id.len() + READ_OVERHEAD_BYTES),
                false => (&mut self.passed, 0),
            };
            let range = value.range();
            queue.push_back(PendingRead { value: values.pin(value), range, hasher, tail, queue_bytes });
            self.queue_bytes += queue_bytes;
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
    use crate::storage::{NodeIdentity, NodeStorage};
    use futures_util::FutureExt;
    use proto::{GroupId, NodeId};
    use raftstore_machine::ColdValue;
    use std::sync::Arc;

    /// Writers that take all the room that they get neither lose a read nor starve the pass. A burst beyond that interrupts the hash.
    #[tokio::test(start_paused = true)]
    async fn overwrites_wait_for_the_hash() {
        let identity = NodeIdentity { cluster: "test".into(), node: NodeId(1) };
        let storage =
            NodeStorage::open_storage(Arc::new(SimulatedDisk::new()), identity, StorageConfig::default())
                .await
                .unwrap();
        let values = ReplicaValues::new(storage.value_store().clone(), GroupId(1), &RaftConfig::default());
        let value = ColdValue::new(vec![0; 64], values.lock_files().append(b"cold"));
        let state = VerificationState {
            is_enabled: true.into(),
            is_hashing: true.into(),
            ..VerificationState::default()
        };
        let terms = || lock_mutex(&state.terms);
        let add = |count: usize, is_from_writes: bool| {
            let mut step = HashStep::default();
            let read = DeferredHashTerm {
                value: value.clone(),
                hasher: ValueHasher::new(b"key"),
                tail: StateHash::default(),
            };
            step.reads = vec![read; count];
            terms().add(step, is_from_writes, &values);
        };
        let admits = |bytes: usize| state.wait_for_room(bytes).now_or_never().is_some();
        let mut unread = 4 * BATCH_VALUES;
        add(unread, false);
        for _ in 0..8 {
            while admits(0) {
                add(128, true);
                unread += 128;
                assert_eq!(terms().interruption, None);
            }
            unread -= terms().take_batch().values.len();
        }
        assert!(terms().passed.is_empty());
        assert_eq!(terms().overwritten.len(), unread);

        assert!(admits(BACKPRESSURE_BYTES));
        assert!(!admits(1), "a follower's entries count before they are applied");
        let began = Instant::now();
        state.wait_for_room(1).await;
        assert_eq!(began.elapsed(), BACKPRESSURE_TIMEOUT);
        assert!(admits(1), "only the first entry waits for reads that hang");
        assert!(terms().interruption.take().is_some());
        add(QUEUE_BYTES_MAX / READ_OVERHEAD_BYTES, true);
        assert!(terms().interruption.take().is_some());
        state.is_enabled.store(false, Ordering::Relaxed);
        assert!(admits(0), "nobody waits for a replica that has stopped");
    }
}
