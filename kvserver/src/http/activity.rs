//! What a connection is at: who is slow, who is idle, and by when.
//!
//! An answer has a pace beside the idle timer, which each byte resets: a client that took one now and then would hold the
//! answer's memory for as long as it likes.
//!
//! A **stream** is an answer that is made as it goes, or a connection that speaks another protocol than HTTP (WebSocket).
//! It may rest for as long as it has nothing to say. What it says must be taken like any answer. When the server stops,
//! it is told to end, and is cut off where it does not.

use crate::http::config::Config;
use access::{Caller, StreamPermit};
use futures_util::task::AtomicWaker;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// How fast an answer must be taken, in bytes a second, beside an idle timeout for it to start.
const ANSWER_RATE_MIN: u64 = 64 << 10;

/// How long a stream may take to end once the server stops.
const ENDING_TIMEOUT: Duration = Duration::from_secs(1);

/// No answer waits to be sent; the server has not stopped.
const NEVER: u64 = u64::MAX;

/// Between requests: nothing of the next one has come.
const IDLE: u8 = 0;
/// Some of a head has come.
const HEAD: u8 = 1;
/// A request is worked on; its own deadlines hold.
const REQUEST: u8 = 2;
/// An answer is made as it goes.
const STREAM: u8 = 3;
/// Another protocol than HTTP is spoken.
const SWITCHED: u8 = 4;

/// See the [module](self). Shared by the socket, its requests and the timer that watches both. All three run in one task
/// until the protocol is switched, so the atomics are hardly ever contended: others look only where places are short.
#[derive(Debug)]
pub(crate) struct Activity {
    opened: Instant,
    phase: AtomicU8,
    /// When the phase began or, while idle or while an answer is sent, when the last byte moved; milliseconds since
    /// `opened`.
    since_ms: AtomicU64,
    /// When the answer began to be sent, later by what the bytes taken since were worth; milliseconds since `opened`.
    /// An idle timeout after it the answer is late. [`NEVER`] where none is on its way: hyper reads no further request
    /// meanwhile.
    pace_ms: AtomicU64,
    /// When the server stopped, in milliseconds since `opened`.
    stopped_ms: AtomicU64,
    /// The peer may still be sending when the connection closes.
    parting: AtomicBool,
    /// Another client needs its place.
    dismissed: AtomicBool,
    /// The socket reads nothing more and takes nothing more.
    cut_off: AtomicBool,
    /// The socket was dropped.
    gone: AtomicBool,
    /// The connection's share of the streams that there may be at once.
    share: Mutex<Option<StreamPermit>>,
    /// Who has the connection go on in another protocol.
    owner: OnceLock<Caller>,
    /// Wakes the task that watches the connection.
    watcher: AtomicWaker,
    /// Wake the tasks that read and write once the protocol is switched.
    reader: AtomicWaker,
    writer: AtomicWaker,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self {
            opened: Instant::now(),
            phase: AtomicU8::new(IDLE),
            since_ms: AtomicU64::new(0),
            pace_ms: AtomicU64::new(NEVER),
            stopped_ms: AtomicU64::new(NEVER),
            parting: AtomicBool::new(false),
            dismissed: AtomicBool::new(false),
            cut_off: AtomicBool::new(false),
            gone: AtomicBool::new(false),
            share: Mutex::new(None),
            owner: OnceLock::new(),
            watcher: AtomicWaker::new(),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        }
    }

    pub(crate) fn opened(&self) -> Instant {
        self.opened
    }

    /// Since when nothing has moved between two requests; `None` for a connection that does not rest, or is dismissed.
    pub(crate) fn rests_since(&self) -> Option<Instant> {
        let rests = self.phase() == IDLE && !self.is_sending() && !self.is_dismissed();
        rests.then(|| self.since())
    }

    /// Has the connection close once it has answered what it was asked.
    pub(crate) fn dismiss(&self) {
        self.dismissed.store(true, Ordering::Release);
        self.watcher.wake();
    }

    pub(crate) fn is_dismissed(&self) -> bool {
        self.dismissed.load(Ordering::Acquire)
    }

    /// The connection is to close in spite of what its peer still sends.
    pub(crate) fn part_gently(&self) {
        self.parting.store(true, Ordering::Relaxed);
    }

    /// Whether the peer may still be sending: told so, or in the middle of a head.
    pub(crate) fn is_parting(&self) -> bool {
        self.parting.load(Ordering::Relaxed) || self.is_in_head()
    }

    /// Whether a head has begun and not ended.
    pub(crate) fn is_in_head(&self) -> bool {
        self.phase() == HEAD
    }

    /// A request has begun.
    pub(crate) fn work(&self) {
        self.enter(REQUEST);
    }

    /// A request was answered, and the whole answer is to be sent.
    pub(crate) fn answered(&self) {
        self.pace_ms.store(self.moved(), Ordering::Relaxed);
        self.phase.store(IDLE, Ordering::Relaxed);
    }

    /// An answer begins that is made as it goes. A connection that was dismissed a moment ago gives its place to no other
    /// client any more.
    pub(crate) fn stream(&self, share: StreamPermit) {
        self.hold(share, STREAM);
    }

    /// The answer that was made as it went is whole. What of it was not sent yet is the rest of an answer like any other;
    /// but once the server has stopped it remains a stream's, which has less time.
    pub(crate) fn stream_ended(&self) {
        if !self.is_stopping() {
            self.share().take();
            self.answered();
        }
    }

    /// The connection goes on in another protocol, for `owner`.
    pub(crate) fn switch(&self, share: StreamPermit, owner: Caller) {
        self.owner.get_or_init(|| owner);
        self.hold(share, SWITCHED);
    }

    /// Who had the connection go on in another protocol.
    pub(crate) fn owner(&self) -> Caller {
        self.owner.get().cloned().unwrap_or_default()
    }

    fn hold(&self, share: StreamPermit, phase: u8) {
        *self.share() = Some(share);
        self.dismissed.store(false, Ordering::Release);
        self.enter(phase);
    }

    fn share(&self) -> std::sync::MutexGuard<'_, Option<StreamPermit>> {
        self.share.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.phase() >= STREAM
    }

    pub(crate) fn is_switched(&self) -> bool {
        self.phase() == SWITCHED
    }

    /// The server has stopped: streams are to end.
    pub(crate) fn stop(&self) {
        self.stopped_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopped_ms.load(Ordering::Relaxed) != NEVER
    }

    /// Bytes of a head have come, where none had.
    pub(crate) fn read(&self) {
        if self.phase() == IDLE {
            self.enter(HEAD);
        }
    }

    /// The peer took `written` bytes of the `offered`.
    pub(crate) fn wrote(&self, written: usize, offered: usize) {
        let is_sending = self.is_sending();
        if is_sending || self.phase() == IDLE {
            self.moved();
        }
        if is_sending {
            let worth_ms = (written as u64).saturating_mul(1_000) / ANSWER_RATE_MIN;
            let pace_ms = self.pace_ms.load(Ordering::Relaxed).saturating_add(worth_ms);
            self.pace_ms.store(pace_ms.min(NEVER - 1), Ordering::Relaxed);
            // Who speaks another protocol need not flush.
            if written == offered && self.is_switched() {
                self.sent();
            }
        }
    }

    /// The peer takes nothing for now. That is the beginning of an answer's time where a stream had been at rest.
    pub(crate) fn blocked(&self) {
        if self.is_stream() && !self.is_sending() {
            self.pace_ms.store(self.moved(), Ordering::Relaxed);
        }
    }

    /// All that there is to send was sent.
    pub(crate) fn sent(&self) {
        self.pace_ms.store(NEVER, Ordering::Relaxed);
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.pace_ms.load(Ordering::Relaxed) != NEVER
    }

    /// When the phase has lasted too long, which a request's never does, or the answer is not taken fast enough, or a
    /// stream has not ended though the server stops.
    pub(crate) fn deadline(&self, config: &Config) -> Option<Instant> {
        let (phase, since) = (self.phase(), self.since());
        let late = if self.is_sending() {
            Some(since.min(self.at(self.pace_ms.load(Ordering::Relaxed))) + config.idle_timeout())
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
        let end = self.at(self.stopped_ms.load(Ordering::Relaxed)) + ENDING_TIMEOUT;
        Some(late.map_or(end, |late| late.min(end)))
    }

    /// Has `cx` be woken when the connection is dismissed or its socket dropped.
    pub(crate) fn watch(&self, cx: &Context<'_>) {
        self.watcher.register(cx.waker());
    }

    /// Whether the socket was dropped.
    pub(crate) fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    /// Has a socket that speaks another protocol end for those who use it.
    pub(crate) fn cut_off(&self) {
        self.cut_off.store(true, Ordering::Release);
        self.reader.wake();
        self.writer.wake();
    }

    /// Ready when nothing more is read. Only a task that goes on in another protocol need ask.
    pub(crate) fn poll_read_cut_off(&self, cx: &Context<'_>) -> Poll<()> {
        self.reader.register(cx.waker());
        self.poll_cut_off()
    }

    /// Ready when nothing more is taken. Only a task that goes on in another protocol need ask.
    pub(crate) fn poll_write_cut_off(&self, cx: &Context<'_>) -> Poll<()> {
        self.writer.register(cx.waker());
        self.poll_cut_off()
    }

    fn poll_cut_off(&self) -> Poll<()> {
        if self.cut_off.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }

    fn enter(&self, phase: u8) {
        self.moved();
        self.phase.store(phase, Ordering::Relaxed);
    }

    /// Notes that something moved now; gives the time back.
    fn moved(&self) -> u64 {
        let now_ms = self.now_ms();
        self.since_ms.store(now_ms, Ordering::Relaxed);
        now_ms
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(NEVER - 1)
    }

    fn phase(&self) -> u8 {
        self.phase.load(Ordering::Relaxed)
    }

    fn since(&self) -> Instant {
        self.at(self.since_ms.load(Ordering::Relaxed))
    }

    fn at(&self, ms: u64) -> Instant {
        self.opened + Duration::from_millis(ms)
    }
}

/// The activity as the socket holds it: tells the watching task when the socket is dropped.
#[derive(Debug)]
pub(crate) struct OfSocket(pub(crate) Arc<Activity>);

impl Deref for OfSocket {
    type Target = Activity;

    fn deref(&self) -> &Activity {
        &self.0
    }
}

impl Drop for OfSocket {
    fn drop(&mut self) {
        self.gone.store(true, Ordering::Release);
        self.watcher.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::{StreamOwner, StreamQuota};
    use tokio::time::advance;

    fn share() -> StreamPermit {
        StreamQuota::new(1, 1).acquire(StreamOwner::new(&Caller::Anybody, None, false)).unwrap()
    }

    /// A stream at rest has no deadline; one whose client takes nothing has an idle timeout, and each byte that is taken
    /// buys time at the least rate.
    #[tokio::test(start_paused = true)]
    async fn streams_rest_and_are_read() {
        let (activity, config) = (Activity::new(), Config::default());
        activity.stream(share());
        advance(Duration::from_secs(3_600)).await;
        assert_eq!((activity.deadline(&config), activity.rests_since()), (None, None));
        activity.blocked();
        let blocked = Instant::now();
        assert_eq!(activity.deadline(&config), Some(blocked + config.idle_timeout()));
        advance(Duration::from_secs(50)).await;
        activity.wrote(640 << 10, 1 << 20);
        let paced = blocked + Duration::from_secs(10) + config.idle_timeout();
        assert_eq!(activity.deadline(&config), Some(paced));
        activity.sent();
        assert_eq!(activity.deadline(&config), None);
    }

    /// Once the server stops, a stream has a short time to end, also where it was told all and its client does not read.
    #[tokio::test(start_paused = true)]
    async fn streams_end_when_the_server_stops() {
        let (activity, config) = (Activity::new(), Config::default());
        activity.stream(share());
        activity.stop();
        let end = Some(Instant::now() + ENDING_TIMEOUT);
        assert_eq!(activity.deadline(&config), end);
        activity.blocked();
        activity.stream_ended();
        assert_eq!(activity.deadline(&config), end);
    }

    /// Who is dismissed just when a stream begins keeps its place, so that another gives up its own.
    #[tokio::test]
    async fn a_stream_keeps_its_place() {
        let activity = Activity::new();
        activity.dismiss();
        activity.work();
        activity.stream(share());
        assert!(!activity.is_dismissed());
    }
}
