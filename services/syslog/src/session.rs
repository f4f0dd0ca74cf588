//! Serves one TCP connection: it fills one batch while the previous one is being stored.
//!
//! Only one batch is in flight, so a retry cannot reorder a sender's lines. When the next batch is full the session stops
//! reading, and TCP slows the sender down. A connection thus holds two batches, one message and one read.

mod memory;
#[cfg(test)]
mod tests;

pub(crate) use memory::SessionMemory;

use crate::decoder::{DecodedLines, StreamDecoder};
use crate::framing::InputState;
use crate::relp::SERVER_CLOSE;
use crate::sink::LineSink;
use futures_util::FutureExt;
use futures_util::future::{Fuse, FusedFuture};
use service_host::{BatchCounts, Failure, OperationMetrics, OversizedMessageRecorder};
use std::pin::pin;
use std::time::Duration;
use std::{io, mem};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The room for a read: little for the many quiet connections, more for one that has reserved memory.
const QUIET_READ_BYTES: usize = 4 << 10;
const BUSY_READ_BYTES: usize = 64 << 10;

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a RELP client's lines are retried before it is told to reconnect, perhaps to another node. Retrying here is safer,
/// because rsyslog resends only when it has a further line. It must end before omrelp's timeout of 90 s.
const RELP_RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long lines are still read at shutdown. The host allows 500 ms, which must also cover storing them.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The counters of both protocols, since only a connection's first bytes tell which it speaks.
#[derive(Default)]
pub(crate) struct SessionMetrics {
    pub(crate) plain: OperationMetrics,
    pub(crate) relp: OperationMetrics,
    pub(crate) oversized: OversizedMessageRecorder,
}

pub(crate) struct TcpSession<'a, S, K: LineSink> {
    stream: S,
    sink: &'a K,
    sender: &'a str,
    decoder: StreamDecoder,
    input: Vec<u8>,
    state: InputState,
    memory: SessionMemory,
    pending: DecodedLines,
    /// The number of lines in the batch that is being stored.
    inflight_lines: usize,
    inflight_bytes: usize,
    /// Set at shutdown: when to stop reading.
    drain_deadline: Option<Instant>,
    metrics: SessionMetrics,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin, K: LineSink> TcpSession<'a, S, K> {
    pub(crate) fn new(
        stream: S,
        sink: &'a K,
        sender: &'a str,
        message_bytes_max: usize,
        metrics: SessionMetrics,
        memory: SessionMemory,
    ) -> Self {
        Self {
            stream,
            sink,
            sender,
            decoder: StreamDecoder::new(sender, message_bytes_max),
            input: Vec::new(),
            state: InputState::Open,
            memory,
            pending: DecodedLines::default(),
            inflight_lines: 0,
            inflight_bytes: 0,
            drain_deadline: None,
            metrics,
        }
    }

    /// Runs until the connection has ended and its lines are stored. `stopping` completes at shutdown.
    ///
    /// `cut_off` completes when the node has lost the cluster, and ends a RELP session, whose client resends what is not
    /// acknowledged. Any other sender stays and waits, since it would lose the lines in the buffers.
    pub(crate) async fn serve(
        mut self,
        stopping: impl Future<Output = ()>,
        cut_off: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let stored = self.store_all(stopping, cut_off).await;
        if self.decoder.is_relp() {
            self.send(SERVER_CLOSE).await?;
        }
        stored
    }

    async fn store_all(
        &mut self,
        stopping: impl Future<Output = ()>,
        cut_off: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let (sink, sender, mut cut_off) = (self.sink, self.sender, pin!(cut_off));
        let (mut stopping, mut inflight) = (pin!(stopping.fuse()), pin!(Fuse::terminated()));
        let mut inflight_since = Instant::now();
        loop {
            self.decode_input();
            if inflight.is_terminated() && !self.pending.is_empty() {
                (self.inflight_lines, inflight_since) = (self.pending.batch.len(), Instant::now());
                self.inflight_bytes = self.pending.memory_bytes();
                self.memory.holder.upload().restart();
                let deadline = self.decoder.is_relp().then(|| inflight_since + RELP_RETRY_TIMEOUT);
                inflight.set(store(sink, sender, mem::take(&mut self.pending), deadline).fuse());
                continue;
            }
            let has_ended = self.state == InputState::Closed || self.decoder.is_finished();
            if has_ended && inflight.is_terminated() {
                return Ok(());
            }
            let must_flush =
                self.pending.is_full() || (!inflight.is_terminated() && self.memory.is_turn_over());
            tokio::select! {
                biased;
                () = &mut cut_off, if self.decoder.is_relp() => return Err("the node is cut off".into()),
                responses = &mut inflight, if !inflight.is_terminated() => {
                    let lines = mem::take(&mut self.inflight_lines);
                    self.inflight_bytes = 0;
                    self.record_lines(lines, responses.is_err(), Some(inflight_since.elapsed()));
                    self.send(&responses?).await?;
                }
                () = &mut stopping, if !stopping.is_terminated() => self.begin_shutdown().await,
                () = self.read(), if !has_ended && !must_flush => {}
            }
        }
    }

    fn decode_input(&mut self) {
        let mut dropped = 0;
        self.decoder.decode(&mut self.input, self.state, &mut self.pending, |reason| {
            self.sink.count_dropped(self.sender, reason, 1);
            dropped += 1;
            if reason == "too_long" {
                self.metrics.oversized.record();
            }
        });
        self.record_lines(dropped, true, None);
    }

    /// Waits for input, its end, or a pause. Cancel-safe.
    async fn read(&mut self) {
        if self.drain_deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            self.state = InputState::Closed;
            return;
        }
        let decoded_bytes = self.pending.memory_bytes() + self.inflight_bytes;
        let is_busy = self.memory.cover(self.input.len() + decoded_bytes).await;
        let pause = self.decoder.pause_timeout(&self.input).filter(|_| self.state == InputState::Open);
        let deadline = self.drain_deadline.or(pause.map(|pause| Instant::now() + pause));
        if !is_busy {
            self.input.shrink_to(self.input.len() + 2 * QUIET_READ_BYTES);
        }
        self.input.reserve(if is_busy { BUSY_READ_BYTES } else { QUIET_READ_BYTES });
        let reading = async {
            let read = self.stream.read_buf(&mut self.input);
            // Only a sender that stalls within a long message may be evicted, and no complete line is lost with it.
            if is_busy && decoded_bytes == 0 {
                self.memory.holder.upload().measure(read).await
            } else {
                read.await
            }
        };
        let read = tokio::select! {
            // Input first: after a pause of this process, the timer has expired although the sender was not silent.
            biased;
            read = reading => read,
            () = wait_until(deadline) => {
                self.state = if self.drain_deadline.is_some() { InputState::Closed } else { InputState::Paused };
                return;
            }
        };
        let bytes = read.unwrap_or_else(|error| {
            tracing::debug!(sender = self.sender, %error, "a log sender's connection failed");
            0
        });
        self.state = if bytes == 0 { InputState::Closed } else { InputState::Open };
    }

    /// A RELP client resends what is not read. Any other sender is shown the end of the stream, which makes rsyslog keep its
    /// next lines, and what it has sent already is read.
    async fn begin_shutdown(&mut self) {
        if self.decoder.is_relp() {
            self.state = InputState::Closed;
            return;
        }
        self.drain_deadline = Some(Instant::now() + DRAIN_TIMEOUT);
        if !matches!(timeout(DRAIN_TIMEOUT, self.stream.shutdown()).await, Ok(Ok(()))) {
            tracing::debug!(sender = self.sender, "a log sender was not told of the shutdown");
        }
    }

    async fn send(&mut self, responses: &[u8]) -> io::Result<()> {
        if !responses.is_empty() {
            self.memory.holder.download().restart();
            self.stream.write_all(responses).await?;
            self.stream.flush().await?;
        }
        Ok(())
    }
}

impl<S, K: LineSink> TcpSession<'_, S, K> {
    fn record_lines(&self, lines: usize, is_error: bool, latency: Option<Duration>) {
        let metrics = if self.decoder.is_relp() { &self.metrics.relp } else { &self.metrics.plain };
        let mut counts = BatchCounts::default();
        counts.requests = lines as u64;
        counts.errors = if is_error { counts.requests } else { 0 };
        metrics.record_batch(counts, latency);
    }
}

impl<S, K: LineSink> Drop for TcpSession<'_, S, K> {
    /// The host aborts a session that cannot finish at shutdown. Only a RELP client still has its lines then.
    fn drop(&mut self) {
        let lines = self.inflight_lines + self.pending.batch.len();
        self.record_lines(lines, true, None);
        if lines > 0 && !self.decoder.is_relp() {
            self.sink.count_dropped(self.sender, "shutdown", lines as u64);
        }
        if !self.input.is_empty() && !self.decoder.is_relp() && !self.decoder.is_finished() {
            self.sink.count_dropped(self.sender, "incomplete", 1);
        }
    }
}

async fn wait_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Stores `lines` and returns their responses. It retries until `deadline`, and even if the failed append may have taken
/// effect: a duplicate is better than a loss.
async fn store(
    sink: &impl LineSink,
    sender: &str,
    lines: DecodedLines,
    deadline: Option<Instant>,
) -> Result<Vec<u8>, proto::Error> {
    if lines.batch.is_empty() {
        return Ok(lines.responses);
    }
    while let Err(delay) = sink.admit(sender, &lines.batch) {
        sleep(delay).await;
    }
    while let Err(error) = sink.append(sender, lines.batch.clone()).await {
        tracing::debug!(sender, %error, "cannot store a sender's lines");
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(lines.responses)
}
