//! Tracks a connection's phase and computes its slow-client and idle deadlines.
//!
//! Besides the idle timer, which each byte resets, a response has a minimum rate: otherwise a client that reads a byte now
//! and then could hold the response's memory indefinitely.
//!
//! A **stream** is an incrementally produced response, or a connection upgraded to another protocol (WebSocket). It may stay
//! idle indefinitely, but its client must read what it sends at the same minimum rate. At shutdown a stream is asked to end,
//! and is cut off if it does not.

use crate::http::config::Config;
use access::{BudgetHolder, Caller, StreamPermit};
use futures_util::task::AtomicWaker;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// The minimum rate at which a client must read a response, in bytes per second, after a grace of one idle timeout.
const RESPONSE_RATE_MIN: u64 = 64 << 10;

/// How long a stream may take to end once the server stops.
const ENDING_TIMEOUT: Duration = Duration::from_secs(1);

/// Marks a time as unset: no response is pending, or the server has not stopped.
const NEVER: u64 = u64::MAX;

/// Between requests: no byte of the next one has arrived.
const IDLE: u8 = 0;
/// Part of a request head has arrived.
const HEAD: u8 = 1;
/// A request is in progress; its own deadlines apply.
const REQUEST: u8 = 2;
/// A response is being streamed.
const STREAM: u8 = 3;
/// The connection was upgraded to another protocol.
const UPGRADED: u8 = 4;

/// See the [module](self). Shared by the socket, its requests and the timer that watches both. All three run in one task
/// until an upgrade, so the atomics are rarely contended: other tasks read them only when connection slots run out.
#[derive(Debug)]
pub(crate) struct ConnectionActivity {
    /// The connection in the server's budgets.
    pub(crate) holder: BudgetHolder,
    /// The size of its large replies, which halves with each smaller one; 0 before the first reply.
    pub(crate) recent_reply_bytes: AtomicUsize,
    /// The bytes that a stream has yielded since the socket last took everything.
    unflushed: AtomicUsize,
    /// Whether the stream waits for that.
    awaits_flush: AtomicBool,
    opened_at: Instant,
    phase: AtomicU8,
    /// When the phase began or, while idle or while an answer is sent, when the last byte moved; milliseconds since
    /// `opened_at`.
    since_ms: AtomicU64,
    /// When sending began, advanced by the time credited for bytes written since; milliseconds since `opened_at`. The response
    /// is overdue one idle timeout later. [`NEVER`] if no response is being sent; hyper reads no further request while one
    /// is.
    pace_ms: AtomicU64,
    /// When the server stopped, in milliseconds since `opened_at`.
    stopped_ms: AtomicU64,
    /// The peer may still be sending when the connection closes.
    lingering: AtomicBool,
    /// Another client needs this connection's slot.
    evicted: AtomicBool,
    /// The socket accepts no more reads or writes.
    cut_off: AtomicBool,
    /// The socket was dropped.
    gone: AtomicBool,
    /// The connection's permit from the stream quota.
    stream_permit: Mutex<Option<StreamPermit>>,
    /// The caller that upgraded the connection.
    owner: OnceLock<Caller>,
    /// Wakes the task that watches the connection.
    watcher: AtomicWaker,
    /// Wake the tasks that read and write once the protocol is switched.
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl ConnectionActivity {
    pub(crate) fn new() -> Self {
        Self {
            holder: BudgetHolder::default(),
            recent_reply_bytes: AtomicUsize::new(0),
            unflushed: AtomicUsize::new(0),
            awaits_flush: AtomicBool::new(false),
            opened_at: Instant::now(),
            phase: AtomicU8::new(IDLE),
            since_ms: AtomicU64::new(0),
            pace_ms: AtomicU64::new(NEVER),
            stopped_ms: AtomicU64::new(NEVER),
            lingering: AtomicBool::new(false),
            evicted: AtomicBool::new(false),
            cut_off: AtomicBool::new(false),
            gone: AtomicBool::new(false),
            stream_permit: Mutex::new(None),
            owner: OnceLock::new(),
            watcher: AtomicWaker::new(),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        }
    }

    pub(crate) fn opened_at(&self) -> Instant {
        self.opened_at
    }

    /// When the connection became idle between requests; `None` if it is busy or evicted.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let rests = self.phase() == IDLE && !self.is_sending() && !self.is_evicted();
        rests.then(|| self.last_activity())
    }

    /// Closes the connection after its current response.
    pub(crate) fn close_after_response(&self) {
        self.evicted.store(true, Ordering::Release);
        self.watcher.wake();
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.evicted.load(Ordering::Acquire)
    }

    /// Requests a lingering close, because the peer may still be sending.
    pub(crate) fn request_lingering_close(&self) {
        self.lingering.store(true, Ordering::Relaxed);
    }

    /// Whether the peer may still be sending: a lingering close was requested, or a head is incomplete.
    pub(crate) fn needs_lingering_close(&self) -> bool {
        self.lingering.load(Ordering::Relaxed) || self.is_reading_head()
    }

    /// Whether a head has begun and not ended.
    pub(crate) fn is_reading_head(&self) -> bool {
        self.phase() == HEAD
    }

    /// A request has begun.
    pub(crate) fn begin_request(&self) {
        self.holder.upload().restart();
        self.holder.download().restart();
        self.enter_phase(REQUEST);
    }

    /// Records that a whole response is ready to be sent.
    pub(crate) fn mark_response_ready(&self) {
        self.pace_ms.store(self.record_activity(), Ordering::Relaxed);
        self.phase.store(IDLE, Ordering::Relaxed);
    }

    /// Begins a streamed response. This cancels a pending eviction.
    pub(crate) fn begin_stream(&self, share: StreamPermit) {
        self.hold_stream_permit(share, STREAM);
    }

    /// Ends a streamed response. Its unsent rest counts as an ordinary response, except during shutdown, when the stream's
    /// shorter deadline still applies.
    pub(crate) fn end_stream(&self) {
        if !self.is_stopping() {
            self.lock_stream_permit().take();
            self.mark_response_ready();
        }
    }

    /// Marks the connection as upgraded by `owner`.
    pub(crate) fn mark_upgraded(&self, share: StreamPermit, owner: Caller) {
        self.owner.get_or_init(|| owner);
        self.hold_stream_permit(share, UPGRADED);
    }

    /// The caller that upgraded the connection.
    pub(crate) fn caller_at_upgrade(&self) -> Caller {
        self.owner.get().cloned().unwrap_or_default()
    }

    fn hold_stream_permit(&self, share: StreamPermit, phase: u8) {
        *self.lock_stream_permit() = Some(share);
        self.evicted.store(false, Ordering::Release);
        self.enter_phase(phase);
    }

    fn lock_stream_permit(&self) -> std::sync::MutexGuard<'_, Option<StreamPermit>> {
        self.stream_permit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.phase() >= STREAM
    }

    pub(crate) fn is_upgraded(&self) -> bool {
        self.phase() == UPGRADED
    }

    /// Records that the server has stopped, so that streams must end.
    pub(crate) fn record_server_stopped(&self) {
        self.stopped_ms.store(self.ms_since_opened(), Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopped_ms.load(Ordering::Relaxed) != NEVER
    }

    /// Records received bytes; an idle connection begins a request head.
    pub(crate) fn record_read(&self) {
        if self.phase() == IDLE {
            self.enter_phase(HEAD);
        }
    }

    /// Records that the socket accepted `written` of the `offered` bytes.
    pub(crate) fn record_socket_write(&self, written: usize, offered: usize) {
        self.holder.download().record_progress(written);
        let is_sending = self.is_sending();
        if is_sending || self.phase() == IDLE {
            self.record_activity();
        }
        if is_sending {
            let worth_ms = (written as u64).saturating_mul(1_000) / RESPONSE_RATE_MIN;
            let pace_ms = self.pace_ms.load(Ordering::Relaxed).saturating_add(worth_ms);
            self.pace_ms.store(pace_ms.min(NEVER - 1), Ordering::Relaxed);
            // An upgraded connection's handler need not flush.
            if written == offered && self.is_upgraded() {
                self.record_flush();
            }
        }
    }

    /// Records a blocked write. For an idle stream this starts the response's deadline.
    pub(crate) fn record_write_blocked(&self) {
        self.holder.download().record_blocked();
        if self.is_stream() && !self.is_sending() {
            self.pace_ms.store(self.record_activity(), Ordering::Relaxed);
        }
    }

    /// Records that all pending bytes were sent.
    pub(crate) fn record_flush(&self) {
        self.pace_ms.store(NEVER, Ordering::Relaxed);
    }

    /// Records that a stream has yielded `bytes`.
    pub(crate) fn record_queued(&self, bytes: usize) {
        self.unflushed.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Ready while fewer than `bytes` of a stream are unsent. Otherwise [`resume_stream`](Self::resume_stream) wakes the task.
    pub(crate) fn poll_unflushed_below(&self, bytes: usize) -> Poll<()> {
        let must_wait = self.unflushed.load(Ordering::Relaxed) >= bytes;
        self.awaits_flush.store(must_wait, Ordering::Relaxed);
        if must_wait { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Lets a stream go on after a flush, which runs in the stream's own task.
    pub(crate) fn resume_stream(&self, cx: &Context<'_>) {
        self.unflushed.store(0, Ordering::Relaxed);
        if self.awaits_flush.swap(false, Ordering::Relaxed) {
            cx.waker().wake_by_ref();
        }
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.pace_ms.load(Ordering::Relaxed) != NEVER
    }

    /// When the connection times out: its phase lasts too long (never while a request runs), the client reads too slowly, or
    /// a stream outlasts shutdown.
    pub(crate) fn timeout_deadline(&self, config: &Config) -> Option<Instant> {
        let (phase, since) = (self.phase(), self.last_activity());
        let late = if self.is_sending() {
            Some(since.min(self.instant_at(self.pace_ms.load(Ordering::Relaxed))) + config.idle_timeout())
        } else {
            match phase {
                IDLE => Some(since + config.idle_timeout()),
                HEAD => Some(since + config.header_read_timeout()),
                _ => None,
            }
        };
        if phase < STREAM || !self.is_stopping() {
            return late;
        }
        let end = self.instant_at(self.stopped_ms.load(Ordering::Relaxed)) + ENDING_TIMEOUT;
        Some(late.map_or(end, |late| late.min(end)))
    }

    /// Registers `cx` to wake when the connection is evicted or its socket dropped.
    pub(crate) fn register_waker(&self, cx: &Context<'_>) {
        self.watcher.register(cx.waker());
    }

    /// Whether the socket was dropped.
    pub(crate) fn is_socket_dropped(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    /// Closes an upgraded socket for its reader and writer.
    pub(crate) fn close_upgraded_socket(&self) {
        self.cut_off.store(true, Ordering::Release);
        self.reader.wake();
        self.writer.wake();
    }

    /// Ready once reads are cut off. Only upgraded connections need to poll it.
    pub(crate) fn poll_read_cut_off(&self, cx: &Context<'_>) -> Poll<()> {
        self.reader.register(cx.waker());
        self.poll_cut_off()
    }

    /// Ready once writes are cut off. Only upgraded connections need to poll it.
    pub(crate) fn poll_write_cut_off(&self, cx: &Context<'_>) -> Poll<()> {
        self.writer.register(cx.waker());
        self.poll_cut_off()
    }

    fn poll_cut_off(&self) -> Poll<()> {
        if self.cut_off.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }

    fn enter_phase(&self, phase: u8) {
        self.record_activity();
        self.phase.store(phase, Ordering::Relaxed);
    }

    /// Records activity now and returns the time.
    fn record_activity(&self) -> u64 {
        let now_ms = self.ms_since_opened();
        self.since_ms.store(now_ms, Ordering::Relaxed);
        now_ms
    }

    fn ms_since_opened(&self) -> u64 {
        u64::try_from(self.opened_at.elapsed().as_millis()).unwrap_or(NEVER - 1)
    }

    fn phase(&self) -> u8 {
        self.phase.load(Ordering::Relaxed)
    }

    fn last_activity(&self) -> Instant {
        self.instant_at(self.since_ms.load(Ordering::Relaxed))
    }

    fn instant_at(&self, ms: u64) -> Instant {
        self.opened_at + Duration::from_millis(ms)
    }
}

/// The socket's handle to the activity; wakes the watching task when the socket is dropped.
#[derive(Debug)]
pub(crate) struct SocketDropNotifier(pub(crate) Arc<ConnectionActivity>);

impl Deref for SocketDropNotifier {
    type Target = ConnectionActivity;

    fn deref(&self) -> &ConnectionActivity {
        &self.0
    }
}

impl Drop for SocketDropNotifier {
    fn drop(&mut self) {
        self.gone.store(true, Ordering::Release);
        self.watcher.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::{StreamQuota, StreamQuotaKey};
    use tokio::time::advance;

    fn share() -> StreamPermit {
        StreamQuota::new(1, 1).acquire_stream(StreamQuotaKey::new(&Caller::Anybody, None, false)).unwrap()
    }

    /// An idle stream has no deadline. One whose client stops reading has an idle timeout, which each byte read extends at
    /// the minimum rate.
    #[tokio::test(start_paused = true)]
    async fn streams_rest_and_are_read() {
        let (activity, config) = (ConnectionActivity::new(), Config::default());
        activity.begin_stream(share());
        advance(Duration::from_secs(3_600)).await;
        assert_eq!((activity.timeout_deadline(&config), activity.idle_since()), (None, None));
        activity.record_write_blocked();
        let blocked = Instant::now();
        assert_eq!(activity.timeout_deadline(&config), Some(blocked + config.idle_timeout()));
        advance(Duration::from_secs(50)).await;
        activity.record_socket_write(640 << 10, 1 << 20);
        let paced = blocked + Duration::from_secs(10) + config.idle_timeout();
        assert_eq!(activity.timeout_deadline(&config), Some(paced));
        activity.record_flush();
        assert_eq!(activity.timeout_deadline(&config), None);
    }

    /// At shutdown a stream has a short time to end, even if its body is complete and its client does not read.
    #[tokio::test(start_paused = true)]
    async fn streams_end_when_the_server_stops() {
        let (activity, config) = (ConnectionActivity::new(), Config::default());
        activity.begin_stream(share());
        activity.record_server_stopped();
        let end = Some(Instant::now() + ENDING_TIMEOUT);
        assert_eq!(activity.timeout_deadline(&config), end);
        activity.record_write_blocked();
        activity.end_stream();
        assert_eq!(activity.timeout_deadline(&config), end);
    }

    /// A connection that is evicted just as a stream begins keeps its slot.
    #[tokio::test]
    async fn a_stream_keeps_its_place() {
        let activity = ConnectionActivity::new();
        activity.close_after_response();
        activity.begin_request();
        activity.begin_stream(share());
        assert!(!activity.is_evicted());
    }
}
