//! The import of a shard copy: begun or resumed, imported chunk by chunk while the source serves, and completed while
//! neither side does.
//!
//! Decides when the source freezes the shard. While much is left, the destination prefetches chunks. Once little is left, it
//! fetches one at a time, each holding only the writes since the previous one, so that almost nothing is in flight at the
//! freeze. The shard is then unavailable for the commit of the freeze at the source and of the last chunk here.

use super::destination::{
    CopyAttemptError, FROZEN_COPY_LOST, IncomingMoveDriver, IncomingMoveOutcome, MAP_POLL_INTERVAL,
    check_step_reply,
};
use super::failpoint::Failpoint;
use super::message::{CHUNK_BYTES, MoveSourceReply, MoveSourceRequest, WINDOW_CHUNKS};
use super::pipeline::{ChunkImportPipeline, ChunkProposalResult, PipelineEvent};
use super::progress::{FreezeInterval, MovePhase};
use super::source_client::{FetchedChunk, REQUEST_TIMEOUT};
use futures_util::future::FutureExt;
use proto::{AfterChunkAction, MoveStep, MoveStepError, MoveView, ShardCopyId, ShardState};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The destination prefetches chunks while more than this many bytes are left. No more than this is left while the shard is
/// unavailable, unless writers outrun the copy.
const CLOSE_BYTES: u64 = 256 << 10;

/// The source freezes the shard once no more than this is left, in bytes: a fraction of a millisecond's work.
const FREEZE_BYTES_MAX: u64 = 32 << 10;

/// With up to [`CLOSE_BYTES`] left, the source freezes anyway after this many sequential chunks: writers refill a chunk
/// while the destination imports one.
const CLOSING_CHUNKS_MAX: u32 = 8;

/// Writers have outrun a copy that has sent this multiple of its initial size; the source is then asked to freeze with more
/// left.
const COPY_ROUNDS_MAX: u64 = 3;

/// A shard that is frozen before any of its copy has arrived is still imported up to this many bytes. A larger one aborts
/// the move, so that it can be served again.
const FROZEN_COPY_BYTES_MAX: u64 = 16 << 20;

/// The most copies that a move begins before it aborts.
const COPIES_MAX: u32 = 5;

/// The delay before the destination checks again whether the copy's node has applied the freeze.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The longest that the throttle delays a chunk; at lower rates smaller chunks are requested. The source ends an idle copy.
const CHUNK_TIME_MAX: Duration = Duration::from_secs(10);

/// The progress of the copy being imported.
struct ShardImportProgress {
    copy: ShardCopyId,
    /// The number of the next chunk.
    number: u64,
    /// Whether the shard is frozen for this move, as far as is known.
    frozen: bool,
    /// When this driver first learned that the shard is frozen.
    frozen_at: Option<Instant>,
    /// The copy's approximate size in bytes when this driver began with it; `None` before its first chunk.
    began_with: Option<u64>,
    /// The bytes that this driver has received.
    received_bytes: u64,
    /// The approximate bytes left after the last received chunk, and whether its sender knew that the shard is frozen for
    /// this move; `None` before the first chunk.
    last: Option<(u64, bool)>,
    /// How many chunks were requested with at most [`CLOSE_BYTES`] left, while the source served.
    closing: u32,
    /// When the throttle allows the next request.
    due: Instant,
}

impl ShardImportProgress {
    fn new(copy: ShardCopyId, number: u64, frozen: bool, began_with: Option<u64>) -> Self {
        let now = Instant::now();
        let frozen_at = frozen.then_some(now);
        Self {
            copy,
            number,
            frozen,
            frozen_at,
            began_with,
            received_bytes: 0,
            last: None,
            closing: 0,
            due: now,
        }
    }

    /// The approximate bytes left to fetch, if known.
    fn remaining_bytes(&self) -> Option<u64> {
        self.last.map(|(remaining, _)| remaining).or(self.began_with)
    }

    /// Whether writes keep pace with the copy.
    fn is_outpaced_by_writes(&self) -> bool {
        let began_with = self.began_with.unwrap_or_default().max(CLOSE_BYTES);
        self.received_bytes > began_with.saturating_mul(COPY_ROUNDS_MAX)
    }

    /// Whether chunks are fetched one at a time until the freeze.
    fn is_nearing_freeze(&self) -> bool {
        let little = self.last.is_some_and(|(remaining, _)| remaining <= CLOSE_BYTES);
        !self.frozen && self.last.is_some() && (little || self.is_outpaced_by_writes())
    }

    /// Whether the source should freeze the shard once nothing is in flight.
    fn should_freeze(&self) -> bool {
        let enough = |(remaining, _)| remaining <= FREEZE_BYTES_MAX || self.closing >= CLOSING_CHUNKS_MAX;
        self.is_nearing_freeze() && (self.last.is_some_and(enough) || self.is_outpaced_by_writes())
    }

    /// Whether the node that serves the copy has not yet applied the freeze.
    fn is_sender_lagging(&self) -> bool {
        self.frozen && self.last == Some((0, false))
    }
}

impl IncomingMoveDriver {
    /// Imports a copy until the shard is active: the copy that the machine knows, or a new one if the source has lost it.
    ///
    /// An attempt's proposals enter the log only in the term in which it read the shard's state. In a later term, another
    /// leader may have used up its chunk numbers, and the machine would accept and ignore those chunks as repeated ones.
    pub(super) async fn copy_shard(&mut self) -> Result<(), CopyAttemptError> {
        let MoveView { shard, id, .. } = self.moving;
        // Taken before the read: if the term changes in between, the proposals are rejected.
        let (term, _) = self.replica.group.term_and_leader();
        // A new leader may not have applied its predecessor's chunks yet, and would request chunks that the source has
        // dropped.
        let state = self.replica.group.read(|machine| machine.lifecycle(shard)).await;
        let state = state.map_err(|error| CopyAttemptError::Retry(error.to_string()))?;
        let mut copying = match state {
            ShardState::Importing { epoch, copy, complete: true, .. } if epoch == id => {
                return self.commit_steps(term, vec![MoveStep::Activate { copy }]).await;
            }
            ShardState::Importing { epoch, copy, next, .. } if epoch == id && self.lost != Some(copy) => {
                tracing::info!(step = "resume", %shard, %id, %copy, next, "shard copy is in progress");
                ShardImportProgress::new(copy, next, false, None)
            }
            ShardState::Importing { epoch, copy, next, .. } if epoch == id => {
                match self.take_over_copy(term, copy, next).await? {
                    Some(copying) => copying,
                    None => self.begin_copy(term).await?,
                }
            }
            _ => self.begin_copy(term).await?,
        };
        self.token = Some(copying.copy);
        self.tracked.update_progress(|moving| {
            moving.phase = MovePhase::Copying;
            (moving.copied_bytes, moving.pieces) = (0, copying.number);
        });
        self.import_chunks(term, &mut copying).await
    }

    /// Begins another copy.
    async fn begin_copy(&mut self, term: u64) -> Result<ShardImportProgress, CopyAttemptError> {
        let MoveView { shard, from, id, .. } = self.moving;
        if self.copies >= COPIES_MAX {
            return Err(CopyAttemptError::Abort("every copy was interrupted".to_owned()));
        }
        self.holder = None;
        let node = self.verify_source().await?;
        let question = MoveSourceRequest::Begin { group: from, shard, epoch: id };
        let (began_with, frozen, copy) =
            match self.link.call_if_leading(node, &question).await.map_err(CopyAttemptError::Retry)? {
                MoveSourceReply::Begun { bytes, frozen, copy } => (bytes, frozen == Some(id), copy),
                MoveSourceReply::Taken(Err(MoveStepError::Stale { .. })) => {
                    return Err(CopyAttemptError::Abort("the source has seen a later move".to_owned()));
                }
                other => return Err(CopyAttemptError::Retry(other.to_string())),
            };
        self.copies += 1;
        self.tracked.update_progress(|moving| {
            moving.remaining_bytes = began_with;
            moving.copies = self.copies;
        });
        if frozen && began_with > FROZEN_COPY_BYTES_MAX {
            return Err(CopyAttemptError::Abort(FROZEN_COPY_LOST.to_owned()));
        }
        self.commit_steps(term, vec![MoveStep::ImportBegin { from, copy }]).await?;
        tracing::info!(
            step = "import_begin", %shard, %from, %id, %copy, bytes = began_with,
            "shard is copied"
        );
        self.hit_failpoint(Failpoint::ImportBegun).await;
        Ok(ShardImportProgress::new(copy, 0, frozen, Some(began_with)))
    }

    /// Resumes a copy whose node is gone; `None` if no source replica can.
    ///
    /// Proposed chunks may still be in flight, and the node may return, at most one window beyond the imported chunks, and
    /// serve one window more. Empty chunks therefore consume every number that either could still use. The resume point is
    /// read after them.
    async fn take_over_copy(
        &mut self,
        term: u64,
        copy: ShardCopyId,
        next: u64,
    ) -> Result<Option<ShardImportProgress>, CopyAttemptError> {
        let MoveView { shard, from, id, .. } = self.moving;
        let end = AfterChunkAction::More;
        let void = Vec::from_iter((next..next + 2 * WINDOW_CHUNKS).map(|number| MoveStep::ImportPiece {
            copy,
            number,
            end,
            bytes: &[],
        }));
        // All or none: a successor that found only some would mistake the original node for one that resumes after them.
        self.commit_steps(term, void).await?;
        let held = self.replica.group.read(|machine| (machine.lifecycle(shard), machine.held(shard))).await;
        let (state, held) = held.map_err(|error| CopyAttemptError::Retry(error.to_string()))?;
        let number = match state {
            ShardState::Importing { epoch, copy: same, next, complete: false, .. }
                if epoch == id && same == copy =>
            {
                next
            }
            other => return Err(CopyAttemptError::Retry(format!("the shard is {other}"))),
        };
        self.holder = None;
        let node = self.verify_source().await?;
        let question = MoveSourceRequest::Resume { group: from, shard, copy, number, held };
        let word = self.link.call_if_leading(node, &question).await.map_err(CopyAttemptError::Retry)?;
        let MoveSourceReply::Begun { frozen, .. } = word else {
            tracing::info!(%shard, %id, %copy, why = %word, "cannot resume the shard copy");
            return Ok(None);
        };
        tracing::info!(
            step = "taken_over", %shard, %id, %copy, number, %node,
            "shard copy resumed on another node"
        );
        (self.holder, self.lost) = (Some(node), None);
        Ok(Some(ShardImportProgress::new(copy, number, frozen == Some(id), None)))
    }

    /// Imports the rest of a copy until the shard is active.
    async fn import_chunks(
        &mut self,
        term: u64,
        copying: &mut ShardImportProgress,
    ) -> Result<(), CopyAttemptError> {
        let MoveView { shard, id, .. } = self.moving;
        let mut pipeline =
            ChunkImportPipeline::new(self.replica.clone(), term, (shard, id), copying.copy, copying.number);
        let mut whole = false;
        loop {
            // Even for a frozen shard: aborting is no slower than activating, and avoids a move back.
            if self.is_cancelled() {
                return Err(CopyAttemptError::Abort("it was cancelled".to_owned()));
            }
            if let Some(why) = self.replica.group.shortage() {
                return Err(CopyAttemptError::Abort(format!("the group takes no new data: {why}")));
            }
            if pipeline.is_empty() {
                self.pause_or_freeze(copying).await?;
            }
            self.tracked.set_phase(if copying.frozen { MovePhase::Activating } else { MovePhase::Copying });
            let mut has_turn = true;
            while !whole && self.may_request_chunk(copying, &pipeline) && has_turn {
                has_turn = !self.may_delay_copy(copying) || copying.due <= Instant::now();
                if has_turn {
                    self.request_chunk(copying, &mut pipeline);
                }
            }
            // Nothing is in flight if moves have just been paused.
            let looks_again = !has_turn || pipeline.is_empty();
            let turn = copying.due.min(Instant::now() + MAP_POLL_INTERVAL);
            tokio::select! {
                arrival = pipeline.next_event() => match arrival {
                    PipelineEvent::Fetched(piece) => whole |= self.propose_chunk(copying, &mut pipeline, piece).await?,
                    PipelineEvent::Applied(taken) => {
                        if self.on_chunk_applied(copying, taken).await? {
                            return Ok(());
                        }
                    }
                },
                () = sleep_until(turn), if looks_again => {}
            }
        }
    }

    /// Handles pauses and the freeze while nothing is in flight, before the next fetch.
    async fn pause_or_freeze(&mut self, copying: &mut ShardImportProgress) -> Result<(), CopyAttemptError> {
        if self.may_delay_copy(copying) && self.wait_while_paused().await? {
            copying.frozen = true;
            copying.frozen_at.get_or_insert_with(Instant::now);
        }
        if copying.should_freeze() {
            self.request_freeze(copying).await?;
        } else if copying.is_sender_lagging() {
            self.await_freeze_applied(copying).await?;
        }
        Ok(())
    }

    /// Whether the next chunk may be requested, ignoring the throttle.
    fn may_request_chunk(&self, copying: &ShardImportProgress, pipeline: &ChunkImportPipeline) -> bool {
        let alone = pipeline.is_empty();
        let rests = self.may_delay_copy(copying) && self.are_moves_paused();
        let waits = rests || copying.is_nearing_freeze() || copying.is_sender_lagging();
        if waits { alone && !rests } else { pipeline.can_fetch(copying.remaining_bytes()) }
    }

    fn request_chunk(&self, copying: &mut ShardImportProgress, pipeline: &mut ChunkImportPipeline) {
        if copying.is_nearing_freeze() {
            copying.closing += 1;
        }
        let bytes_max = if self.may_delay_copy(copying) { self.throttled_chunk_bytes() } else { CHUNK_BYTES };
        if self.may_delay_copy(copying)
            && let Some(time) = self.throttle_delay(u64::from(bytes_max))
        {
            // Lost time is not made up.
            copying.due = copying.due.max(Instant::now()) + time;
        }
        // While no group serves the shard, a new copy is better than waiting for the node to return.
        let retry_timeout = if copying.frozen { Duration::ZERO } else { REQUEST_TIMEOUT };
        let (link, holder, copy) = (self.link.clone(), self.holder, copying.copy);
        pipeline.request_next_chunk(|number| {
            link.fetch_chunk(holder, (copy, number, bytes_max), retry_timeout).boxed()
        });
    }

    /// Proposes a chunk received from the source; returns whether it is the last.
    async fn propose_chunk(
        &mut self,
        copying: &mut ShardImportProgress,
        pipeline: &mut ChunkImportPipeline,
        piece: Option<FetchedChunk>,
    ) -> Result<bool, CopyAttemptError> {
        let MoveView { shard, id, .. } = self.moving;
        let copy = copying.copy;
        let Some(piece) = piece else {
            self.lost = Some(copy);
            return Err(CopyAttemptError::Retry("the source has lost the copy".to_owned()));
        };
        self.holder = Some(piece.holder);
        let (length, number) = (piece.bytes.len() as u64, copying.number);
        copying.began_with.get_or_insert(piece.remaining + length);
        copying.received_bytes += length;
        copying.number += 1;
        self.correct_throttle_charge(copying, length);
        let is_frozen = piece.frozen == Some(id);
        copying.last = Some((piece.remaining, is_frozen));
        if is_frozen {
            copying.frozen = true;
            copying.frozen_at.get_or_insert_with(Instant::now);
        }
        // The sender read both under one lock. The reply to the freeze is not enough: this chunk may have been cut before it,
        // or by a replica that lags.
        let last = piece.remaining == 0 && is_frozen;
        let end = if last { AfterChunkAction::Activate } else { AfterChunkAction::More };
        if last {
            pipeline.cancel_fetches();
            tracing::info!(step = "activate", %shard, %id, %copy, pieces = number + 1, "shard copy is complete");
            self.tracked.set_phase(MovePhase::Activating);
            self.hit_failpoint(Failpoint::BeforeActivate).await;
        }
        pipeline.propose_chunk(number, piece, end);
        Ok(last)
    }

    /// Handles a chunk's commit or rejection; returns whether it activated the shard.
    async fn on_chunk_applied(
        &mut self,
        copying: &ShardImportProgress,
        taken: ChunkProposalResult,
    ) -> Result<bool, CopyAttemptError> {
        check_step_reply(taken.answer)?;
        self.failures = 0;
        self.tracked.update_progress(|moving| {
            moving.copied_bytes = copying.received_bytes;
            moving.remaining_bytes = taken.remaining;
            moving.pieces = taken.number + 1;
        });
        if taken.end == AfterChunkAction::Activate {
            self.freeze = self.freezing_since.map(|asked| FreezeInterval { asked, served: Instant::now() });
            return Ok(true);
        }
        self.hit_failpoint(Failpoint::PieceTaken).await;
        Ok(false)
    }

    /// Asks the source to freeze the shard.
    async fn request_freeze(&mut self, copying: &mut ShardImportProgress) -> Result<(), CopyAttemptError> {
        let MoveView { shard, from, to, id, .. } = self.moving;
        tracing::info!(
            step = "copied", %shard, %id, bytes = copying.received_bytes, remaining = copying.remaining_bytes(),
            "little is left to copy"
        );
        self.hit_failpoint(Failpoint::Copied).await;
        if self.is_cancelled() {
            return Err(CopyAttemptError::Abort("it was cancelled".to_owned()));
        }
        self.tracked.set_phase(MovePhase::Freezing);
        let requested_at = *self.freezing_since.get_or_insert_with(Instant::now);
        tracing::info!(step = "freeze", %shard, %from, %to, %id, "asks the source to freeze");
        let question = MoveSourceRequest::Freeze { group: from, shard, to, epoch: id };
        match self.link.call_leader(&question).await.map_err(CopyAttemptError::Retry)?.1 {
            MoveSourceReply::Taken(Ok(())) => {
                tracing::info!(
                    step = "frozen", %shard, %from, %to, %id, took = ?requested_at.elapsed(),
                    "source is frozen"
                );
                self.hit_failpoint(Failpoint::FreezeAnswered).await;
                copying.frozen = true;
                copying.frozen_at = Some(Instant::now());
                Ok(())
            }
            MoveSourceReply::Taken(Err(MoveStepError::Stale { .. })) => {
                Err(CopyAttemptError::Abort("the source has seen a later move".to_owned()))
            }
            other => Err(CopyAttemptError::Retry(other.to_string())),
        }
    }

    /// Waits while the source's leader has frozen the shard but the copy's node has not applied that.
    async fn await_freeze_applied(&mut self, copying: &ShardImportProgress) -> Result<(), CopyAttemptError> {
        if copying.frozen_at.is_some_and(|at| at.elapsed() >= REQUEST_TIMEOUT) {
            self.lost = Some(copying.copy);
            return Err(CopyAttemptError::Retry("the node that serves the copy lags".to_owned()));
        }
        sleep(LAG_POLL_INTERVAL).await;
        Ok(())
    }

    /// Whether a pause or the throttle may delay this copy. A copy that may be frozen never waits, because no group serves
    /// the shard then; a resumed copy may be frozen until its first chunk says otherwise.
    fn may_delay_copy(&self, copying: &ShardImportProgress) -> bool {
        copying.began_with.is_some() && !copying.frozen && self.freezing_since.is_none()
    }

    fn are_moves_paused(&self) -> bool {
        self.link.cluster_map().is_some_and(|map| map.settings.moves_paused)
    }

    /// Waits while moves are paused; returns true at once if the shard turns out to be frozen.
    async fn wait_while_paused(&self) -> Result<bool, CopyAttemptError> {
        while self.are_moves_paused() && !self.is_cancelled() {
            self.tracked.set_phase(MovePhase::Paused);
            sleep(MAP_POLL_INTERVAL).await;
            if !self.is_leader() {
                return Err(CopyAttemptError::End(IncomingMoveOutcome::Left));
            }
            // A predecessor's freeze request may have arrived late.
            let MoveView { shard, from, id, .. } = self.moving;
            let state = self.link.call_leader(&MoveSourceRequest::State { group: from, shard }).await;
            if matches!(state, Ok((_, MoveSourceReply::State { frozen: Some(frozen) })) if frozen == id) {
                return Ok(true);
            }
        }
        match self.is_cancelled() {
            true => Err(CopyAttemptError::Abort("it was cancelled".to_owned())),
            false => Ok(false),
        }
    }

    /// How long `bytes` take at this move's share of the throttle, if there is one.
    fn throttle_delay(&self, bytes: u64) -> Option<Duration> {
        let map = self.link.cluster_map()?;
        let all = map.settings.copy_bytes_per_second?;
        let pace = (all / (map.moves.len() as u64).max(1)).max(1);
        Some(Duration::from_secs_f64(bytes as f64 / pace as f64))
    }

    /// The largest chunk that the throttle lets through in time.
    fn throttled_chunk_bytes(&self) -> u32 {
        let slowness =
            self.throttle_delay(u64::from(CHUNK_BYTES)).unwrap_or_default().div_duration_f64(CHUNK_TIME_MAX);
        ((f64::from(CHUNK_BYTES) / slowness.max(1.0)) as u32).max(1)
    }

    /// Corrects the throttle, which was charged for the requested size, by the chunk's actual size. An operator may also
    /// have raised the rate since.
    fn correct_throttle_charge(&self, copying: &mut ShardImportProgress, bytes: u64) {
        let (requested_bytes, now) = (u64::from(self.throttled_chunk_bytes()), Instant::now());
        if let Some(time) = self.throttle_delay(bytes.abs_diff(requested_bytes)) {
            copying.due = match bytes > requested_bytes {
                true => copying.due.max(now) + time,
                false => copying.due.checked_sub(time).unwrap_or(now),
            };
        }
        copying.due = copying.due.min(now + CHUNK_TIME_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(remaining: u64, frozen: bool) -> ShardImportProgress {
        let mut copying = ShardImportProgress::new(ShardCopyId(1), 1, false, Some(64 << 20));
        copying.last = Some((remaining, frozen));
        copying
    }

    /// Chunks are prefetched while much is left, then fetched singly; the freeze comes when almost nothing is left.
    #[tokio::test]
    async fn the_freeze_waits_until_next_to_nothing_is_left() {
        let begun = ShardImportProgress::new(ShardCopyId(1), 0, false, Some(0));
        assert!(!begun.is_nearing_freeze() && !begun.should_freeze(), "not before the first piece");
        let decided = |copying: ShardImportProgress| (copying.is_nearing_freeze(), copying.should_freeze());
        assert_eq!(decided(after(CLOSE_BYTES + 1, false)), (false, false));
        assert_eq!(decided(after(CLOSE_BYTES, false)), (true, false));
        assert_eq!(decided(after(FREEZE_BYTES_MAX, false)), (true, true));
        assert_eq!(decided(ShardImportProgress { frozen: true, ..after(0, true) }), (false, false));
    }

    /// Writers that keep pace with the copy do not block a move, whether they keep one chunk or much more outstanding.
    #[tokio::test]
    async fn busy_writers_do_not_put_the_freeze_off() {
        let closing = ShardImportProgress { closing: CLOSING_CHUNKS_MAX, ..after(CLOSE_BYTES, false) };
        assert!(closing.should_freeze());
        let handed = (64 << 20) * COPY_ROUNDS_MAX + 1;
        let outrun = ShardImportProgress { received_bytes: handed, ..after(100 << 20, false) };
        assert!(outrun.is_nearing_freeze() && outrun.should_freeze());
    }

    /// A node that has sent everything and does not know of the freeze is lagging.
    #[tokio::test]
    async fn a_holder_may_lag() {
        let frozen = |remaining, knows| {
            ShardImportProgress { frozen: true, ..after(remaining, knows) }.is_sender_lagging()
        };
        assert!(frozen(0, false));
        assert!(!frozen(1, false) && !frozen(0, true));
        assert!(!after(0, false).is_sender_lagging());
    }
}
