//! Keeps chunk traffic from delaying the Raft log, which shares the disk.
//!
//! A sync of the log waits for whatever the disk was given before it, so its delay grows with the size of a chunk's sync. While
//! keys are being written, chunks therefore go to the device in small steps, one at a time, with pauses in between. The steps
//! bypass the page cache and fill space that is allocated already, so only the chunk's one sync commits the file system's journal.

use crate::cluster::Cluster;
use crate::disk::DiskFile;
use bytes::Bytes;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The bytes per step while keys are being written, and otherwise. The latter includes a header.
const BUSY_STEP_BYTES: usize = 256 << 10;
const IDLE_STEP_BYTES: usize = 1_025 << 10;

/// How often the log's activity is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// The log entries that storing a chunk may cause: records of the blob, its part and its upload.
const ENTRIES_PER_CHUNK: u64 = 4;

/// From this many other entries per second on, keys count as being written. An idle cluster writes fewer.
const BUSY_ENTRIES_PER_SECOND: f64 = 50.0;

/// The longest pause, so that one stalled sync does not hold back all writes.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A chunk that has waited this long for its turn is written unpaced. Otherwise uploads to a slow disk would time out.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes chunk files at a pace that depends on the log's activity.
pub(crate) struct WritePacer {
    cluster: Arc<dyn Cluster>,
    yield_percent: u32,
    sample: Mutex<LogSample>,
    /// Held while a chunk is written in paced steps.
    turn: tokio::sync::Mutex<()>,
}

struct LogSample {
    taken: Instant,
    entries: u64,
    chunks_since: u64,
    is_busy: bool,
}

impl WritePacer {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, yield_percent: u64) -> Self {
        let sample = LogSample { taken: Instant::now(), entries: 0, chunks_since: 0, is_busy: false };
        Self {
            cluster,
            yield_percent: yield_percent as u32,
            sample: Mutex::new(sample),
            turn: tokio::sync::Mutex::new(()),
        }
    }

    /// Appends `data` to `file` and syncs it.
    pub(crate) async fn write(&self, file: &dyn DiskFile, mut data: Bytes) -> io::Result<()> {
        self.sample.lock().chunks_since += 1;
        let turn = if self.is_log_busy() { timeout(TURN_TIMEOUT, self.turn.lock()).await.ok() } else { None };
        if turn.is_none() {
            while !data.is_empty() {
                file.append(next_step(&mut data, IDLE_STEP_BYTES)).await?;
                file.sync().await?;
            }
            return Ok(());
        }
        file.allocate(data.len() as u64).await?;
        while !data.is_empty() {
            let began = Instant::now();
            file.append_direct(next_step(&mut data, BUSY_STEP_BYTES)).await?;
            sleep((began.elapsed() * self.yield_percent / (100 - self.yield_percent)).min(PAUSE_MAX)).await;
        }
        file.sync().await
    }

    fn is_log_busy(&self) -> bool {
        let mut sample = self.sample.lock();
        let elapsed = sample.taken.elapsed();
        if elapsed >= SAMPLE_INTERVAL {
            let entries = self.cluster.log_entries();
            let others = entries.saturating_sub(sample.entries + ENTRIES_PER_CHUNK * sample.chunks_since);
            let is_busy = others as f64 >= BUSY_ENTRIES_PER_SECOND * elapsed.as_secs_f64();
            *sample = LogSample { taken: Instant::now(), entries, chunks_since: 0, is_busy };
        }
        sample.is_busy && self.yield_percent > 0
    }
}

/// Splits off the next step. A short remainder does not get one of its own.
fn next_step(data: &mut Bytes, step_bytes: usize) -> Bytes {
    data.split_to(if data.len() < step_bytes * 9 / 8 { data.len() } else { step_bytes })
}

/// Makes background work pause in proportion to the time that it takes, so it yields more on a busy or slow machine.
pub(crate) struct DutyCycle {
    pause_factor: u32,
    /// Moved ahead by the first second, which is free: a small cluster's work is not delayed.
    working_since: Instant,
}

impl DutyCycle {
    const FREE: Duration = Duration::from_secs(1);

    /// A step that waited for a timeout has done little work.
    const PAUSE_MAX: Duration = Duration::from_secs(2);

    pub(crate) fn new(pause_factor: u32) -> Self {
        Self { pause_factor, working_since: Instant::now() + Self::FREE }
    }

    /// Call it after each step.
    pub(crate) async fn pause(&mut self) {
        let worked = self.working_since.elapsed();
        // Timers are too coarse for shorter pauses.
        if worked >= Duration::from_millis(5) {
            sleep((worked * self.pause_factor).min(Self::PAUSE_MAX)).await;
            self.working_since = Instant::now();
        }
    }
}
