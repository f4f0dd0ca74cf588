//! Copies groups chunk by chunk, in parallel, until each has nearly caught up with ongoing writes.
//!
//! No copy may stay idle for long: its replica would drop it, and it would have to restart.

use super::pacing::{BackupPacer, SMALL_STEP_BYTES};
use crate::error::{BackupCopyError, Error};
use crate::observer::Progress;
use futures_util::future::join_all;
use kvserver::service::BACKUP_PIECE_BYTES_MAX;
use std::time::Duration;
use tokio::time::Instant;

/// The bytes that all copies together fetch at once at full speed.
const ROUND_BYTES: u32 = 4 << 20;

/// A copy has caught up once no more than this remains of it.
const CAUGHT_UP_BYTES: u64 = 256 << 10;

/// A copy idle for this long gets a request. Replicas drop a copy after a minute, which leaves time for a slow request to
/// another node.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The bytes copied are limited to this multiple of the initial size, plus `MORE_BYTES`.
const TIMES_MAX: u64 = 10;
const MORE_BYTES: u64 = 1 << 30;

/// A copy that is fetched in chunks.
pub(crate) trait ChunkedCopy {
    /// Approximate bytes remaining.
    fn remaining_bytes(&self) -> u64;

    /// When the last chunk was requested.
    fn last_request_at(&self) -> Instant;

    /// Fetches about `bytes_max` bytes, at least one record, and returns the size.
    async fn fetch_chunk(&mut self, bytes_max: u32) -> Result<usize, BackupCopyError>;
}

fn is_far_behind<C: ChunkedCopy>(copy: &C) -> bool {
    copy.remaining_bytes() > CAUGHT_UP_BYTES
}

fn needs_keepalive<C: ChunkedCopy>(copy: &C) -> bool {
    copy.last_request_at().elapsed() >= IDLE_MAX
}

pub(crate) struct CatchUpChunkFetcher<'a> {
    bytes: u64,
    /// Limit on the bytes copied.
    bytes_max: u64,
    pace: &'a mut BackupPacer,
    pass: CatchUpPass,
    progress: &'a dyn Progress,
}

/// One pass copies as many bytes as remained at its start.
#[derive(Default)]
struct CatchUpPass {
    initial_bytes: u64,
    /// The total byte count at which the pass ends.
    end: u64,
}

impl<'a> CatchUpChunkFetcher<'a> {
    pub(crate) fn new(pace: &'a mut BackupPacer, progress: &'a dyn Progress) -> Self {
        Self { bytes: 0, bytes_max: MORE_BYTES, pace, pass: CatchUpPass::default(), progress }
    }

    /// The size of the next chunks, if this many copies fetch one.
    fn chunk_bytes(&self, copies: usize) -> u32 {
        let share = ROUND_BYTES / u32::try_from(copies.max(1)).unwrap_or(u32::MAX);
        share.clamp(
            SMALL_STEP_BYTES,
            if self.pace.is_at_full_speed() { BACKUP_PIECE_BYTES_MAX } else { SMALL_STEP_BYTES },
        )
    }

    /// Starts with `total` bytes to copy.
    fn start_with_total(&mut self, total: u64) {
        self.bytes_max = self.bytes_max.max(TIMES_MAX * total + MORE_BYTES);
        self.pass = CatchUpPass { initial_bytes: total, end: self.bytes + total };
        self.progress.set_remaining(total);
    }

    /// Doubles the rate if a pass ends with over three quarters of its initial bytes `left`; otherwise the copy might hit
    /// its limit before finishing.
    fn adjust_rate(&mut self, left: u64) {
        // A pass ends early if the copy falls behind.
        if self.bytes < self.pass.end && left <= self.pass.initial_bytes / 4 * 5 {
            return;
        }
        if left > self.pass.initial_bytes / 4 * 3 {
            self.pace.speed_up();
        }
        self.pass = CatchUpPass { initial_bytes: left, end: self.bytes + left };
    }

    /// Fetches a chunk of about `bytes_max` bytes for each of `copies`.
    async fn fetch_chunks<'c, C: ChunkedCopy + 'c>(
        &mut self,
        copies: impl Iterator<Item = &'c mut C>,
        bytes_max: u32,
    ) -> Result<(), BackupCopyError> {
        let pieces = join_all(copies.map(|copy| copy.fetch_chunk(bytes_max))).await;
        let bytes = pieces.into_iter().sum::<Result<usize, BackupCopyError>>()? as u64;
        self.progress.advance(bytes);
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            let why =
                "keys are written faster than they are copied: a higher --rate, or a quieter hour, may help";
            return Err(Error::Failed(why.to_owned()).into());
        }
        self.pace.charge(bytes);
        Ok(())
    }

    /// Keeps idle copies alive with a minimal request.
    ///
    /// # Errors
    /// If a replica does not respond.
    pub(crate) async fn keep_copies_alive<C: ChunkedCopy>(
        &mut self,
        copies: &mut [C],
    ) -> Result<(), BackupCopyError> {
        self.fetch_chunks(copies.iter_mut().filter(|copy| needs_keepalive(*copy)), 1).await
    }

    /// Copies what was written since the copies caught up. However often that is repeated, it does not use up the limit.
    pub(crate) async fn follow_writes<C: ChunkedCopy>(
        &mut self,
        copies: &mut [C],
    ) -> Result<(), BackupCopyError> {
        let before = self.bytes;
        self.copy_until_nearly_done(copies).await?;
        self.bytes_max += self.bytes - before;
        Ok(())
    }

    /// Copies until little remains of each.
    ///
    /// # Errors
    /// If a chunk is not received, or the copy exceeds its limit.
    pub(crate) async fn copy_until_nearly_done<C: ChunkedCopy>(
        &mut self,
        copies: &mut [C],
    ) -> Result<(), BackupCopyError> {
        let left = |copies: &[C]| copies.iter().map(C::remaining_bytes).sum::<u64>();
        self.start_with_total(left(copies));
        // A copy that had caught up learns only with its next chunk how much was written since.
        let mut has_unknown_backlog = copies.iter().any(|copy| copy.remaining_bytes() == 0);
        loop {
            // Nearly complete copies wait for the others, to avoid a request per change.
            let behind = copies.iter().filter(|copy| is_far_behind(*copy)).count();
            let all_near = behind == 0;
            let turn =
                copies.iter_mut().filter(|copy| all_near || is_far_behind(*copy) || needs_keepalive(*copy));
            self.fetch_chunks(turn, self.chunk_bytes(behind)).await?;
            while !self.pace.wait_until_due(IDLE_MAX).await {
                self.keep_copies_alive(copies).await?;
            }
            if !all_near {
                self.adjust_rate(left(copies));
            } else if !copies.iter().any(is_far_behind) {
                return Ok(());
            } else if std::mem::take(&mut has_unknown_backlog) {
                self.start_with_total(left(copies));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observer::Silent;

    const MIB: u64 = 1 << 20;

    /// A replica that receives writes and drops its copy after an idle minute.
    struct Replica {
        remaining: u64,
        written_per_second: u64,
        asked: Instant,
        /// One such replica makes a round take time, and with that the rest after it.
        is_slow: bool,
    }

    impl Replica {
        fn new(remaining: u64, written_per_second: u64) -> Self {
            Self { remaining, written_per_second, asked: Instant::now(), is_slow: false }
        }
    }

    impl ChunkedCopy for Replica {
        fn remaining_bytes(&self) -> u64 {
            self.remaining
        }

        fn last_request_at(&self) -> Instant {
            self.asked
        }

        async fn fetch_chunk(&mut self, bytes_max: u32) -> Result<usize, BackupCopyError> {
            if self.is_slow {
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
            let silence = std::mem::replace(&mut self.asked, Instant::now()).elapsed();
            if silence >= Duration::from_secs(60) {
                return Err(BackupCopyError::Transient(format!("no request has arrived for {silence:?}")));
            }
            let written = (silence.as_secs_f64() * self.written_per_second as f64) as u64;
            let piece = (self.remaining + written).min(bytes_max.into());
            self.remaining = self.remaining + written - piece;
            Ok(piece as usize)
        }
    }

    async fn copy(rate: Option<u64>, mut replicas: Vec<Replica>) -> Result<(), BackupCopyError> {
        replicas.iter_mut().max_by_key(|replica| replica.remaining).unwrap().is_slow = true;
        let mut pace = rate.map_or_else(BackupPacer::for_busy_cluster, BackupPacer::at_rate);
        CatchUpChunkFetcher::new(&mut pace, &Silent).copy_until_nearly_done(&mut replicas).await
    }

    /// A copy speeds up to overtake writes, unless the user set a rate.
    #[tokio::test(start_paused = true)]
    async fn a_copy_keeps_up() {
        let groups = |written| (0..32).map(|_| Replica::new(128 * MIB, written * MIB / 32)).collect();
        for written in [0, 8, 15, 16, 23, 28] {
            copy(None, groups(written)).await.unwrap_or_else(|why| panic!("{written}: {why:?}"));
        }
        copy(Some(32 * MIB), groups(24)).await.expect("it is fast enough");
        copy(Some(16 * MIB), groups(24)).await.expect_err("nobody lets it go faster");
    }

    /// A copy that stayed open may fetch a backlog of any size.
    #[tokio::test(start_paused = true)]
    async fn an_open_copy_fetches_its_backlog() {
        let mut groups = [Replica::new(0, 40 * MIB)];
        tokio::time::sleep(Duration::from_secs(50)).await;
        let mut pace = BackupPacer::unlimited();
        CatchUpChunkFetcher::new(&mut pace, &Silent).copy_until_nearly_done(&mut groups).await.unwrap();
    }

    /// Copies stay alive while a large group takes minutes, and when the rate limit delays them beyond the replica's
    /// timeout.
    #[tokio::test(start_paused = true)]
    async fn no_copy_is_forgotten() {
        let groups = vec![Replica::new(MIB, 100), Replica::new(8_192 * MIB, 100), Replica::new(0, 0)];
        copy(None, groups).await.expect("the small ones are not forgotten");
        let groups = (0..100).map(|_| Replica::new(MIB, 0)).collect();
        copy(Some(100 << 10), groups).await.expect("a round takes more than two minutes");
    }
}
