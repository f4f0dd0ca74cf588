//! Flow control: how much a replica's log may grow while its machine is copied, so that log and snapshots stay
//! within a bound on disk, however fast the writers and however slow the disk.
//!
//! While a snapshot is built, the disk holds the previous one, the new one and the log since the previous one; every byte
//! appended meanwhile may have to be copied again, so it counts twice. The log may grow by half of what these leave free
//! under the bound until the copy is done. That allowance is granted as the copy progresses: per byte copied, the ratio of
//! free bytes to bytes still to copy. So writers slow to a rate the copy can sustain instead of stopping when space runs
//! out; and no clock is involved: a stalled disk grants nothing.
//!
//! The machine also remembers each key that changes behind the copy, so even a delete takes memory. Once the node is short of
//! that, the rest of the copy grants only its least share. If the machine aborts the copy even so, each further attempt grants half
//! as much as the one before, so one of them ends, and their grants have a bounded sum.
//!
//! Everything that appends entries asks first: a leader's proposer, and a follower's append stream. A waiting follower does
//! not reply, and its leader continues with the others: a slow disk slows only its own replica and, if that is the leader,
//! its group.

use super::memory::GROWTH_SLACK_BYTES;
use crate::config::RaftConfig;
use crate::locks::lock_mutex;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

/// The disk bound for a replica's log and snapshots, as a multiple of its live data.
const DATA_TIMES: u64 = 3;

/// The fraction of the data subtracted from that bound for the tables' format overhead: about a hundredth of the total.
const FORMAT_SHARE: u64 = 32;

/// Extra space for log and snapshots, as a multiple of the minimum log size that triggers a snapshot.
const LOGS: u64 = 2;

/// The fraction of a copy's allowance granted up front, which a light writer never exhausts.
const AHEAD_SHARE: u64 = 8;

/// A copy lets the log grow by at least this fraction of what it copies, however little space there is: writers are slowed,
/// never stopped. The bound allows for that unless it shrank with the data during the copy.
const LEAST_SHARE: u64 = 8;

/// The disk bound for the log and snapshots of a replica with `data_bytes` of live data.
pub(crate) fn disk_bytes_max(config: &RaftConfig, data_bytes: u64) -> u64 {
    let logs = config.snapshot_log_bytes_min.saturating_mul(LOGS);
    (data_bytes.saturating_mul(DATA_TIMES) - data_bytes / FORMAT_SHARE).saturating_add(logs)
}

/// How far one copy lets the log grow. Pure.
#[derive(Debug)]
pub(crate) struct LogGrowthAllowance {
    /// The space for the log and the new snapshot: the bound minus the previous snapshot.
    bytes_max: u64,
    record_copied: u64,
    /// See [`log_bytes_max`](Self::log_bytes_max).
    log_bytes_max: u64,
}

impl LogGrowthAllowance {
    /// Starts a copy with `remaining` bytes to copy and a log of `log_bytes`.
    pub(crate) fn new(bytes_max: u64, remaining: u64, log_bytes: u64) -> Self {
        let mut allowance = Self { bytes_max, record_copied: 0, log_bytes_max: log_bytes };
        allowance.log_bytes_max += allowance.grantable_growth_bytes(remaining, log_bytes) / AHEAD_SHARE;
        allowance
    }

    /// The additional log growth that can still be granted until the copy is done, beyond the current allowance.
    fn grantable_growth_bytes(&self, remaining: u64, log_bytes: u64) -> u64 {
        let taken = self.record_copied.saturating_add(remaining).saturating_add(log_bytes);
        let promised = self.log_bytes_max.saturating_sub(log_bytes);
        (self.bytes_max.saturating_sub(taken) / 2).saturating_sub(promised)
    }

    /// Records that `bytes` more were copied and `remaining` are left.
    pub(crate) fn record_copied_bytes(&mut self, bytes: u64, remaining: u64, log_bytes: u64) {
        let before = remaining.saturating_add(bytes);
        self.record_copied += bytes;
        let free = self.grantable_growth_bytes(remaining, log_bytes);
        // In the worst case each byte admitted now adds one byte to copy and reduces the free space twice. The ratio then
        // stays constant until the end, when both reach zero.
        let (bytes, shares) = (u128::from(bytes), u128::from(free) + u128::from(before));
        let dealt = u64::try_from(bytes * u128::from(free) / shares.max(1)).unwrap_or(free);
        let least = u64::try_from(bytes).unwrap_or(u64::MAX) / LEAST_SHARE;
        self.log_bytes_max = self.log_bytes_max.saturating_add(dealt.max(least));
    }

    /// The log size above which no more entries are admitted.
    pub(crate) fn log_bytes_max(&self) -> u64 {
        self.log_bytes_max
    }

    /// All is copied: what the log grows by from now on counts once.
    fn finish_copy(&mut self, log_bytes: u64) {
        let taken = self.record_copied.saturating_add(log_bytes);
        let free = self.bytes_max.saturating_sub(taken);
        self.log_bytes_max = self.log_bytes_max.max(log_bytes.saturating_add(free));
    }
}

/// One replica's flow control, shared by its log writers and its snapshot builder.
pub(crate) struct LogFlowControl {
    config: RaftConfig,
    /// Bytes of this replica's log that are not purged.
    log_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
    /// `u64::MAX` while nothing is copied.
    log_bytes_max: watch::Sender<u64>,
    /// Total time that writers have waited since this replica started.
    waited_micros: AtomicU64,
    /// When the first of the blocked writers arrived, even if it has given up since.
    blocked_since: Mutex<Option<Instant>>,
    /// Has a receiver for each write that overdraws the queue of the node's log writer.
    queue_overdrafts: watch::Sender<()>,
}

impl LogFlowControl {
    pub(crate) fn new(config: &RaftConfig, log_bytes: Box<dyn Fn() -> u64 + Send + Sync>) -> Self {
        let log_bytes_max = watch::Sender::new(u64::MAX);
        Self {
            config: config.clone(),
            log_bytes,
            log_bytes_max,
            waited_micros: AtomicU64::new(0),
            blocked_since: Mutex::default(),
            queue_overdrafts: watch::Sender::new(()),
        }
    }

    /// Makes writers wait for an overdrawn queue, too.
    pub(crate) fn with_queue_overdrafts(self, queue_overdrafts: watch::Sender<()>) -> Self {
        Self { queue_overdrafts, ..self }
    }

    /// Waits until the log may grow. What is let in at once may exceed the bound, so let it be an entry or two.
    pub(crate) async fn wait_for_log_capacity(&self) {
        if !self.queue_overdrafts.is_closed() {
            self.queue_overdrafts.closed().await;
        }
        if !self.should_block_writers() {
            return;
        }
        let started = Instant::now();
        lock_mutex(&self.blocked_since).get_or_insert(started);
        let mut log_bytes_max = self.log_bytes_max.subscribe();
        // An error means that no copy is in progress, because `self` owns the sender.
        while (self.log_bytes)() >= *log_bytes_max.borrow_and_update()
            && log_bytes_max.changed().await.is_ok()
        {}
        *lock_mutex(&self.blocked_since) = None;
        let waited_micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.waited_micros.fetch_add(waited_micros, Ordering::Relaxed);
    }

    /// Whether writers have to wait.
    pub(crate) fn should_block_writers(&self) -> bool {
        let log_bytes_max = *self.log_bytes_max.borrow();
        log_bytes_max < u64::MAX && (self.log_bytes)() >= log_bytes_max
    }

    /// For how long a copy has let no waiting writer in.
    pub(crate) fn blocked_time(&self) -> Duration {
        let since = *lock_mutex(&self.blocked_since);
        since.filter(|_| self.should_block_writers()).map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(crate) fn log_bytes(&self) -> u64 {
        (self.log_bytes)()
    }

    /// How long writers have waited, since this replica started.
    pub(crate) fn total_wait_time(&self) -> Duration {
        Duration::from_micros(self.waited_micros.load(Ordering::Relaxed))
    }

    /// Starts a copy of `data_bytes` beside a snapshot of `last_bytes`. The limits apply until the result is dropped. `held_bytes` of
    /// the log are kept for followers on the account of value files, and do not count.
    pub(crate) fn limit_log_during_snapshot(
        &self,
        last_bytes: u64,
        data_bytes: u64,
        held_bytes: u64,
    ) -> LogGrowthLimitGuard<'_> {
        let bytes_max = disk_bytes_max(&self.config, data_bytes).saturating_sub(last_bytes) + held_bytes;
        let allowance = LogGrowthAllowance::new(bytes_max, data_bytes, (self.log_bytes)());
        LogGrowthLimitGuard {
            control: self,
            last_bytes,
            held_bytes,
            allowance,
            shortage_log_bytes_max: u64::MAX,
            aborted_copies: 0,
        }
    }
}

impl fmt::Debug for LogFlowControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FlowControl").field(&*self.log_bytes_max.borrow()).finish()
    }
}

/// The limits that one copy sets; dropped with it, however it ends.
#[derive(Debug)]
pub(crate) struct LogGrowthLimitGuard<'a> {
    control: &'a LogFlowControl,
    last_bytes: u64,
    held_bytes: u64,
    allowance: LogGrowthAllowance,
    /// The log's bound for the sake of memory; `u64::MAX` unless the node was short of it during this copy.
    shortage_log_bytes_max: u64,
    /// Each halves what a shortage grants.
    aborted_copies: u32,
}

impl LogGrowthLimitGuard<'_> {
    /// Updates the bound after the data has grown or shrunk to `data_bytes`.
    pub(crate) fn update_data_size(&mut self, data_bytes: u64) {
        let bytes_max = disk_bytes_max(&self.control.config, data_bytes).saturating_sub(self.last_bytes);
        self.allowance.bytes_max = bytes_max + self.held_bytes;
    }

    /// Withdraws the unused allowance, but for some slack. The shortage's end restores nothing: the changed keys are still held.
    pub(crate) fn record_memory_shortage(&mut self, aborted_copies: u32) {
        if self.shortage_log_bytes_max == u64::MAX {
            self.aborted_copies = aborted_copies;
            let slack = GROWTH_SLACK_BYTES.unbounded_shr(aborted_copies);
            self.shortage_log_bytes_max = self.control.log_bytes().saturating_add(slack);
        }
    }

    /// Records that `bytes` more were copied and about `remaining` are left.
    pub(crate) fn record_copied(&mut self, bytes: u64, remaining: u64) {
        if !self.control.should_block_writers() {
            *lock_mutex(&self.control.blocked_since) = None;
        }
        let log_bytes = (self.control.log_bytes)();
        self.allowance.record_copied_bytes(bytes, remaining, log_bytes);
        let granted = (bytes / LEAST_SHARE).unbounded_shr(self.aborted_copies);
        self.shortage_log_bytes_max = self.shortage_log_bytes_max.saturating_add(granted);
        if remaining == 0 {
            self.allowance.finish_copy(log_bytes);
            self.shortage_log_bytes_max = u64::MAX;
        }
        self.control
            .log_bytes_max
            .send_replace(self.allowance.log_bytes_max().min(self.shortage_log_bytes_max));
    }
}

impl Drop for LogGrowthLimitGuard<'_> {
    fn drop(&mut self) {
        self.control.log_bytes_max.send_replace(u64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    const KIB: u64 = 1 << 10;

    fn config() -> RaftConfig {
        RaftConfig { snapshot_log_bytes_min: 100 * KIB, ..RaftConfig::default() }
    }

    /// Writers that use their whole allowance, and whose every byte must be copied again, use up exactly the free space, and
    /// are admitted evenly: no stretch of the copy admits less than half of any other.
    #[test]
    fn the_worst_writers_use_up_the_room_evenly() {
        let (bytes_max, log) = (1_800 * KIB, 300 * KIB);
        let (mut remaining, mut grown, mut stretches) = (1_000 * KIB, 0, vec![0; 10]);
        let mut allowance = LogGrowthAllowance::new(bytes_max, remaining, log);
        let mut copied = 0;
        grown += allowance.log_bytes_max() - log;
        while remaining > 0 {
            let bytes = remaining.min(KIB);
            copied += bytes;
            allowance.record_copied_bytes(bytes, remaining - bytes, log + grown);
            let more = allowance.log_bytes_max() - log - grown;
            grown += more;
            remaining = if bytes < KIB { 0 } else { remaining - bytes + more };
            if let Some(stretch) = stretches.get_mut((copied / (100 * KIB)) as usize) {
                *stretch += more;
            }
        }
        let taken = log + grown + copied;
        assert!(
            (bytes_max - 16 * KIB..=bytes_max + KIB).contains(&taken),
            "{} of {}",
            taken / KIB,
            bytes_max / KIB
        );
        let (least, most) = (stretches.iter().min().unwrap(), stretches.iter().max().unwrap());
        assert!(*least > most / 2, "{stretches:?}");
    }

    /// Allowance that slow writers leave unused is neither lost nor granted twice.
    #[test]
    fn what_is_not_used_is_kept() {
        let mut allowance = LogGrowthAllowance::new(1_800 * KIB, 1_000 * KIB, 300 * KIB);
        for left in (0..1_000).rev() {
            allowance.record_copied_bytes(KIB, left * KIB, 300 * KIB);
        }
        let allowed = allowance.log_bytes_max() - 300 * KIB;
        assert!((240 * KIB..=250 * KIB).contains(&allowed), "{} KiB", allowed / KIB);
        allowance.finish_copy(300 * KIB);
        assert_eq!(allowance.log_bytes_max(), 800 * KIB, "all that is free, once nothing is copied again");
    }

    /// With no free space at all, a copy still admits an eighth of what it copies.
    #[test]
    fn writers_are_never_stopped() {
        let mut allowance = LogGrowthAllowance::new(0, 1_000 * KIB, 300 * KIB);
        allowance.record_copied_bytes(800 * KIB, 200 * KIB, 300 * KIB);
        assert_eq!(allowance.log_bytes_max(), 400 * KIB);
    }

    /// A writer that finds the log full waits for the copy: for its progress, or for its end, however it ends.
    #[tokio::test(start_paused = true)]
    async fn writers_wait_for_the_copy() {
        let log = Arc::new(AtomicU64::new(0));
        let bytes = log.clone();
        let control = LogFlowControl::new(&config(), Box::new(move || bytes.load(Ordering::Relaxed)));
        log.store(u64::MAX - 1, Ordering::Relaxed);
        control.wait_for_log_capacity().await;
        log.store(400 * KIB, Ordering::Relaxed);
        let mut copy = control.limit_log_during_snapshot(1_000 * KIB, 1_000 * KIB, 0);
        assert!(!control.should_block_writers());
        copy.record_copied(KIB, 999 * KIB);
        assert!(!control.should_block_writers());
        log.store(500 * KIB, Ordering::Relaxed);
        assert!(control.should_block_writers());
        let copying = async {
            for left in (0..999).rev() {
                tokio::time::sleep(Duration::from_millis(1)).await;
                copy.record_copied(KIB, left * KIB);
                if !control.should_block_writers() {
                    break;
                }
            }
        };
        tokio::join!(control.wait_for_log_capacity(), copying);
        let waited = control.total_wait_time();
        assert!(waited > Duration::ZERO);
        log.store(2_000 * KIB, Ordering::Relaxed);
        assert!(control.should_block_writers());
        assert_eq!(control.blocked_time(), Duration::ZERO, "no writer waits yet");
        let ends = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert_eq!(control.blocked_time().as_secs(), 2);
            drop(copy);
        };
        tokio::join!(control.wait_for_log_capacity(), ends);
        assert_eq!(control.blocked_time(), Duration::ZERO);
    }

    /// However much disk is left, a shortage of memory leaves writers an eighth of what is copied, until the copy ends.
    #[test]
    fn a_memory_shortage_slows_writers() {
        let control = LogFlowControl::new(&config(), Box::new(|| 0));
        let granted_mib = || *control.log_bytes_max.borrow() >> 20;
        let mut copy = control.limit_log_during_snapshot(0, 160 << 20, 0);
        copy.record_copied(80 << 20, 80 << 20);
        assert!(granted_mib() > 20);
        for (remaining, expected) in [(64 << 20, 3), (48 << 20, 5)] {
            copy.record_memory_shortage(0);
            copy.record_copied(16 << 20, remaining);
            assert_eq!(granted_mib(), expected);
        }
        copy.record_copied(48 << 20, 0);
        assert!(granted_mib() > 20);
    }

    /// Steady writers cannot abort every snapshot: each attempt admits half as much, down to nothing.
    #[test]
    fn each_aborted_copy_halves_the_writes() {
        let control = LogFlowControl::new(&config(), Box::new(|| 0));
        let granted = [0, 1, 2, 99].map(|aborted_copies| {
            let mut copy = control.limit_log_during_snapshot(0, 160 << 20, 0);
            copy.record_memory_shortage(aborted_copies);
            copy.record_copied(56 << 20, 104 << 20);
            *control.log_bytes_max.borrow()
        });
        assert_eq!(granted, [8 << 20, 4 << 20, 2 << 20, 0]);
    }

    /// Data that grows while it is copied raises the bound: a writer that fills an empty machine need not wait for
    /// that.
    #[test]
    fn the_bound_follows_the_data() {
        let control = LogFlowControl::new(&config(), Box::new(|| 900 * KIB));
        let limit = |data_bytes: u64| {
            let mut copy = control.limit_log_during_snapshot(500 * KIB, 600 * KIB, 0);
            copy.update_data_size(data_bytes);
            copy.record_copied(100 * KIB, 500 * KIB);
            copy.allowance.log_bytes_max()
        };
        assert!(limit(900 * KIB) > limit(600 * KIB) + 20 * KIB);
        assert_eq!(limit(0), limit(100 * KIB), "the least share alone");
    }
}
