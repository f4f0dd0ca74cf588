//! Runs a node's disk reads, and measures them.
//!
//! A read that hangs keeps its thread, even if its caller gives up. So each kind of read has a fixed number of threads, which leaves
//! the rest of the runtime's blocking pool to writes. Further reads wait without one.

use super::device::Disk;
use super::error::DiskError;
use crate::locks::lock_mutex;
use crate::pause::ProcessPauseStopwatch;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

/// The most threads of each kind. Together they are half of tokio's blocking pool.
const THREADS_MAX: usize = 64;

/// How long a finished read counts, so that a disk that has recovered looks healthy without another read.
const SAMPLE_TTL: Duration = Duration::from_secs(1);

/// What is read. No kind waits for the threads of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskReadKind {
    Values,
    Log,
    Snapshot,
    /// Copies whole tables, which takes long on a healthy disk too. It is not measured.
    Verification,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct DiskReadPool {
    disk: Arc<dyn Disk>,
    /// By kind.
    threads: [Arc<Semaphore>; 4],
    timings: Mutex<ReadTimings>,
}

/// Threads of one kind, which return to the pool once this is dropped and its reads have ended.
pub(crate) struct ReservedReadThreads {
    pool: Arc<DiskReadPool>,
    kind: DiskReadKind,
    _permit: OwnedSemaphorePermit,
}

#[derive(Debug, Default)]
struct ReadTimings {
    next_id: u64,
    /// By id, so the oldest is first.
    pending: BTreeMap<u64, ReadStopwatch>,
    /// When the last read ended, and how long it took.
    last: Option<(Instant, Duration)>,
    /// Runs since the oldest pending read became the oldest.
    head: Option<ReadStopwatch>,
    /// Its longest recent reading, and when that was taken.
    slowest_head: Option<(Instant, Duration)>,
}

/// Leaves out the time during which the process was suspended.
#[derive(Debug)]
struct ReadStopwatch(Instant, ProcessPauseStopwatch);

/// Lives as long as a read does.
struct PendingReadGuard {
    threads: Arc<ReservedReadThreads>,
    id: u64,
}

impl DiskReadPool {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Arc<Self> {
        let threads = std::array::from_fn(|_| Arc::new(Semaphore::new(THREADS_MAX)));
        Arc::new(Self { disk, threads, timings: Mutex::default() })
    }

    /// Waits until `count` threads are free.
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        kind: DiskReadKind,
        count: u32,
    ) -> Arc<ReservedReadThreads> {
        let permit = self.threads[kind as usize].clone().acquire_many_owned(count).await;
        let permit = permit.expect("the semaphore is never closed");
        Arc::new(ReservedReadThreads { pool: self.clone(), kind, _permit: permit })
    }

    /// The age of the oldest pending read, or the duration of one that has just ended if that is longer.
    pub(crate) fn latency(&self) -> Duration {
        let timings = lock_mutex(&self.timings);
        let oldest = timings.pending.values().next().map(ReadStopwatch::elapsed);
        let last = timings.last.filter(|(ended, _)| ended.elapsed() < SAMPLE_TTL).map(|(_, took)| took);
        oldest.max(last).unwrap_or_default()
    }

    /// That latency without the wait for earlier reads: load lengthens a disk's queue, but only a fault stops it.
    pub(crate) fn service_time(&self) -> Duration {
        let timings = lock_mutex(&self.timings);
        timings
            .head
            .as_ref()
            .map(ReadStopwatch::elapsed)
            .max(timings.recent_service_time())
            .unwrap_or_default()
    }
}

impl ReadTimings {
    fn recent_service_time(&self) -> Option<Duration> {
        self.slowest_head.filter(|(ended, _)| ended.elapsed() < SAMPLE_TTL).map(|(_, took)| took)
    }

    fn finish(&mut self, id: u64) {
        let was_oldest = self.pending.keys().next() == Some(&id);
        let Some(stopwatch) = self.pending.remove(&id) else { return };
        self.last = Some((Instant::now(), stopwatch.elapsed()));
        if was_oldest {
            let took = self.head.as_ref().map(ReadStopwatch::elapsed);
            if took >= self.recent_service_time() {
                self.slowest_head = took.map(|took| (Instant::now(), took));
            }
            self.head = (!self.pending.is_empty()).then(ReadStopwatch::start);
        }
    }
}

impl ReservedReadThreads {
    /// Runs `work`, which may block. The caller runs no more at once than it has reserved.
    pub(crate) async fn read<T: Send + 'static>(
        self: Arc<Self>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, DiskError> {
        let (pending, (done, result)) = (PendingReadGuard::new(self.clone()), oneshot::channel());
        let work = async move {
            let output = work.await;
            drop(pending);
            // The caller may have given up.
            drop(done.send(output));
        };
        self.pool.disk.offload_read(Box::pin(work)).await;
        result.await.or(Err(DiskError::Gone("its worker panicked")))
    }
}

impl ReadStopwatch {
    fn start() -> Self {
        Self(Instant::now(), ProcessPauseStopwatch::start())
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed().saturating_sub(self.1.total_paused_time())
    }
}

impl PendingReadGuard {
    fn new(threads: Arc<ReservedReadThreads>) -> Self {
        let mut timings = lock_mutex(&threads.pool.timings);
        let id = timings.next_id;
        timings.next_id += 1;
        if threads.kind != DiskReadKind::Verification {
            timings.pending.insert(id, ReadStopwatch::start());
            timings.head.get_or_insert_with(ReadStopwatch::start);
        }
        drop(timings);
        Self { threads, id }
    }
}

impl Drop for PendingReadGuard {
    fn drop(&mut self) {
        lock_mutex(&self.threads.pool.timings).finish(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;
    use tokio::time::{sleep, timeout};

    /// Reads whose callers gave up take a bounded number of threads, none of another kind, and count until the disk recovers.
    #[tokio::test(start_paused = true)]
    async fn hanging_reads_are_bounded_and_measured() {
        let (disk, step) = (SimulatedDisk::new(), Duration::from_millis(10));
        let (pool, began) = (DiskReadPool::new(Arc::new(disk.clone())), Instant::now());
        disk.set_read_delay(Duration::MAX);
        for _ in 0..2 * THREADS_MAX {
            let read = async { pool.reserve(DiskReadKind::Snapshot, 1).await.read(async {}).await };
            assert!(timeout(step, read).await.is_err());
        }
        assert_eq!(lock_mutex(&pool.timings).pending.len(), THREADS_MAX);
        assert_eq!(pool.latency(), began.elapsed());
        assert!(timeout(step, pool.reserve(DiskReadKind::Log, 1)).await.is_ok());

        disk.set_read_delay(Duration::ZERO);
        drop(pool.reserve(DiskReadKind::Snapshot, THREADS_MAX as u32).await);
        assert!(pool.latency() > step);
        sleep(SAMPLE_TTL).await;
        assert_eq!(pool.latency(), Duration::ZERO);
    }

    /// A long queue that moves is no slow disk. One read that hangs while the others pass it is.
    #[tokio::test(start_paused = true)]
    async fn service_time_leaves_out_the_queue() {
        let (pool, step) = (DiskReadPool::new(Arc::new(SimulatedDisk::new())), Duration::from_millis(50));
        let threads = pool.reserve(DiskReadKind::Values, 41).await;
        for (hangs, expected) in [(false, step), (true, 40 * step)] {
            let _hanging = hangs.then(|| PendingReadGuard::new(threads.clone()));
            for read in [(); 40].map(|()| PendingReadGuard::new(threads.clone())) {
                sleep(step).await;
                drop(read);
            }
            assert_eq!((pool.latency(), pool.service_time()), (40 * step, expected));
        }
    }
}
