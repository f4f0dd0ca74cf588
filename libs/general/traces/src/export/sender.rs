//! The task that sends spans. As OTLP specifies, a batch is retried after no response or status 429, 502, 503 or 504,
//! following `Retry-After` or exponential backoff. Other failures are final.

use super::collector::{Collector, CollectorResponse};
use super::{Resource, otlp};
use crate::record::SpanRecord;
use crate::recorder::FinishedSpanReceiver;
use bytes::Bytes;
use common::backoff::Backoff;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The most spans in one request.
const BATCH_MAX: usize = 512;

/// How long the first span of a batch waits for others.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// The initial backoff, before jitter; it doubles with each failure, up to a bound.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// How long a batch is retried before it is dropped.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);

/// The retryable statuses.
const RETRYABLE_STATUSES: [u16; 4] = [429, 502, 503, 504];

/// Batches spans and sends them to the collector.
pub(super) struct SpanBatchSender {
    ended: FinishedSpanReceiver,
    resource: Resource,
    collector: Arc<dyn Collector>,
    /// Set once the sender must flush the remaining spans without delay.
    stop: watch::Receiver<bool>,
    /// The earliest time of the next request, for any batch.
    not_before: Option<Instant>,
    /// Whether the current export failure has been logged.
    has_warned: bool,
}

/// The outcome of sending a batch.
#[derive(Debug, PartialEq, Eq)]
enum ExportOutcome {
    /// Accepted, except for this many spans.
    Accepted(u64),
    /// Retryable, after the given delay if there is one.
    Retry(String, Option<Duration>),
    /// Permanently rejected.
    Rejected(String),
}

impl SpanBatchSender {
    pub(super) fn new(
        ended: FinishedSpanReceiver,
        resource: Resource,
        collector: Arc<dyn Collector>,
        stop: watch::Receiver<bool>,
    ) -> Self {
        Self { ended, resource, collector, stop, not_before: None, has_warned: false }
    }

    /// Sends until all tracers are dropped, or until the queue is flushed after a stop.
    pub(super) async fn run(mut self) {
        loop {
            let spans = self.next_batch().await;
            if spans.is_empty() {
                return;
            }
            self.export_batch(spans).await;
        }
    }

    fn is_stopping(&self) -> bool {
        *self.stop.borrow()
    }

    /// The next batch, once it is full or its delay has passed. Empty once no more spans can arrive.
    async fn next_batch(&mut self) -> Vec<SpanRecord> {
        let mut spans = Vec::new();
        let mut until = None;
        while spans.len() < BATCH_MAX {
            let room = BATCH_MAX - spans.len();
            if self.is_stopping() {
                spans.extend(self.ended.ready(room));
                break;
            }
            let late = async {
                match until {
                    Some(until) => sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = wait_for_stop(&mut self.stop) => {}
                more = self.ended.take(&mut spans, room) => match more {
                    0 => break,
                    _ => {
                        until.get_or_insert_with(|| Instant::now() + BATCH_DELAY);
                    }
                },
                () = late => break,
            }
        }
        spans
    }

    async fn export_batch(&mut self, spans: Vec<SpanRecord>) {
        let count = spans.len() as u64;
        let body = Bytes::from(otlp::encode_export_request(&self.resource, spans));
        self.wait_for_backoff().await;
        let (until, mut backoff) = (Instant::now() + RETRY_TIMEOUT, Backoff::new(PAUSE_MIN, PAUSE_MAX));
        loop {
            let pause = backoff.next_delay();
            let answered = self.collector.take(body.clone()).await;
            let (why, wait) = match classify_response(answered, self.ended.now_ns()) {
                ExportOutcome::Accepted(refused) => {
                    return self.record_collector_reply(count, refused.min(count));
                }
                ExportOutcome::Rejected(why) => (why, None),
                ExportOutcome::Retry(why, retry_after) => {
                    (why, Some(retry_after.unwrap_or_else(|| self.shorten_by_jitter(pause))))
                }
            };
            self.warn_once_per_outage(&why);
            self.not_before = wait.map(|wait| Instant::now() + wait);
            if self.is_stopping() || self.not_before.is_none_or(|again| again >= until) {
                return self.ended.failed(count);
            }
            self.wait_for_backoff().await;
        }
    }

    /// Waits for the backoff to end, or for a stop, after which a batch gets one last attempt.
    async fn wait_for_backoff(&mut self) {
        let Some(again) = self.not_before.take() else { return };
        tokio::select! {
            () = sleep_until(again) => {}
            () = wait_for_stop(&mut self.stop) => {}
        }
    }

    fn record_collector_reply(&mut self, count: u64, refused: u64) {
        self.ended.sent(count - refused);
        self.ended.failed(refused);
        if refused > 0 {
            tracing::debug!(refused, "the collector of traces refused some spans");
        }
        if std::mem::replace(&mut self.has_warned, false) {
            tracing::info!("traces reach their collector again");
        }
    }

    /// Logs a warning once per outage.
    fn warn_once_per_outage(&mut self, why: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "traces do not reach their collector and will be dropped if this continues: {why}"
            );
        }
    }

    /// Between half of `pause` and all of it, so that nodes do not retry in lockstep.
    fn shorten_by_jitter(&self, pause: Duration) -> Duration {
        let part = (self.ended.draw() >> 32) as f64 / 2_f64.powi(32);
        pause.mul_f64(0.5 + part / 2.0)
    }
}

/// Resolves when the sender must stop.
async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    // If the sender is dropped, this task has been aborted too.
    drop(stop.wait_for(|stop| *stop).await);
}

fn classify_response(answered: Result<CollectorResponse, String>, now_ns: u64) -> ExportOutcome {
    match answered {
        Ok(answer) if (200..300).contains(&answer.status) => {
            ExportOutcome::Accepted(otlp::rejected_span_count(&answer.body))
        }
        Ok(CollectorResponse { status, retry_after, .. }) if RETRYABLE_STATUSES.contains(&status) => {
            let wait = retry_after.and_then(|text| parse_retry_after(&text, now_ns));
            ExportOutcome::Retry(format!("it answers {status}"), wait)
        }
        Ok(answer) => ExportOutcome::Rejected(format!("it answers {}", answer.status)),
        Err(why) => ExportOutcome::Retry(why, None),
    }
}

/// A `Retry-After`: seconds, or a date; [`RETRY_AFTER_MAX`] at most.
fn parse_retry_after(text: &str, now_ns: u64) -> Option<Duration> {
    let seconds = || text.trim().parse().ok().map(Duration::from_secs);
    let date = || {
        let date = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(date.saturating_sub(Duration::from_nanos(now_ns)))
    };
    seconds().or_else(date).map(|wait| wait.min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::super::Exporter;
    use super::*;
    use crate::{SpanExportCounts, SpanKind, Tracer};
    use futures_util::future::BoxFuture;
    use std::collections::VecDeque;
    use std::sync::Mutex;
    use tokio::time::{advance, sleep};

    /// Returns scripted responses, repeating the last, and records the request times.
    struct ScriptedCollector {
        answers: Mutex<VecDeque<Result<CollectorResponse, String>>>,
        asked: Mutex<Vec<Instant>>,
    }

    impl Collector for ScriptedCollector {
        fn take(&self, _body: Bytes) -> BoxFuture<'_, Result<CollectorResponse, String>> {
            self.asked.lock().unwrap().push(Instant::now());
            let mut answers = self.answers.lock().unwrap();
            let answer = if answers.len() > 1 { answers.pop_front() } else { answers.front().cloned() };
            Box::pin(async move { answer.expect("there is a last answer") })
        }
    }

    fn status(status: u16) -> Result<CollectorResponse, String> {
        Ok(CollectorResponse { status, ..CollectorResponse::default() })
    }

    struct ExporterFixture {
        tracer: Tracer,
        told: Arc<ScriptedCollector>,
        exporter: Exporter,
    }

    impl ExporterFixture {
        fn new(answers: impl IntoIterator<Item = Result<CollectorResponse, String>>) -> Self {
            let (tracer, ended) = Tracer::new(1.0, || 784_111_777_000_000_000, || u64::MAX);
            let told = ScriptedCollector {
                answers: Mutex::new(answers.into_iter().collect()),
                asked: Mutex::default(),
            };
            let told = Arc::new(told);
            let exporter = Exporter::start(ended, Resource::new(), told.clone());
            Self { tracer, told, exporter }
        }

        fn span(&self) {
            drop(self.tracer.begin("a", SpanKind::Internal));
        }

        /// The times of the requests to the collector, in seconds from `began`, to within a tenth.
        fn request_times(&self, began: Instant) -> Vec<f64> {
            let requests = self.told.asked.lock().unwrap();
            requests.iter().map(|at| ((*at - began).as_secs_f64() * 10.0).round() / 10.0).collect()
        }
    }

    /// Spans that end within a second share a batch, and a full batch is sent at once.
    #[tokio::test(start_paused = true)]
    async fn spans_are_gathered() {
        let (stand, began) = (ExporterFixture::new([status(200)]), Instant::now());
        stand.span();
        sleep(Duration::from_millis(500)).await;
        stand.span();
        sleep(Duration::from_millis(600)).await;
        assert_eq!((stand.request_times(began), stand.tracer.counts().sent), (vec![1.0], 2));
        (0..BATCH_MAX).for_each(|_| stand.span());
        sleep(Duration::from_millis(10)).await;
        assert_eq!((stand.request_times(began), stand.tracer.counts().sent), (vec![1.0, 1.1], 514));
    }

    /// Retries follow `Retry-After` or exponential backoff, and lose nothing.
    #[tokio::test(start_paused = true)]
    async fn failures_are_tried_again() {
        let after = |text: &str| {
            Ok(CollectorResponse {
                status: 503,
                retry_after: Some(text.into()),
                ..CollectorResponse::default()
            })
        };
        let answers = [
            status(429),
            Err("refused".into()),
            status(502),
            after("7"),
            after("Sun, 06 Nov 1994 08:49:40 GMT"),
            status(204),
        ];
        let (stand, began) = (ExporterFixture::new(answers), Instant::now());
        stand.span();
        sleep(Duration::from_secs(30)).await;
        // The date is three seconds ahead of the clock.
        assert_eq!(stand.request_times(began), [1.0, 1.5, 2.5, 4.5, 11.5, 14.5]);
        assert_eq!(stand.tracer.counts(), SpanExportCounts { sent: 1, ..SpanExportCounts::default() });
    }

    /// A `Retry-After` longer than a batch's retry timeout delays later batches, up to a bound.
    #[tokio::test(start_paused = true)]
    async fn long_pauses_hold_for_later_batches() {
        for (header_value, again) in [("90", 91.0), ("18446744073709551615", 601.0)] {
            let later = CollectorResponse {
                status: 503,
                retry_after: Some(header_value.into()),
                ..CollectorResponse::default()
            };
            let (stand, began) = (ExporterFixture::new([Ok(later), status(200)]), Instant::now());
            stand.span();
            sleep(Duration::from_secs(2)).await;
            stand.span();
            sleep(Duration::from_secs(700)).await;
            assert_eq!(stand.request_times(began), [1.0, again]);
            assert_eq!(
                stand.tracer.counts(),
                SpanExportCounts { sent: 1, failed: 1, ..SpanExportCounts::default() }
            );
        }
    }

    /// A permanently rejected batch is not resent, and an undeliverable one is dropped after the timeout.
    #[tokio::test(start_paused = true)]
    async fn some_failures_are_final() {
        for (answer, attempts) in [(status(400), 1), (status(500), 1), (status(301), 1), (status(504), 10)] {
            let (stand, began) = (ExporterFixture::new([answer.clone()]), Instant::now());
            stand.span();
            sleep(Duration::from_secs(70)).await;
            assert_eq!(stand.request_times(began).len(), attempts, "{answer:?}");
            assert_eq!(stand.tracer.counts(), SpanExportCounts { failed: 1, ..SpanExportCounts::default() });
        }
    }

    /// Stopping flushes at once and keeps to its timeout, whatever the collector does.
    #[tokio::test(start_paused = true)]
    async fn stopping_sends_the_rest_in_time() {
        let (stand, began) = (ExporterFixture::new([status(200)]), Instant::now());
        (0..2 * BATCH_MAX + 1).for_each(|_| stand.span());
        stand.exporter.stop(Duration::from_secs(1)).await;
        assert_eq!((stand.tracer.counts().sent, began.elapsed()), (1_025, Duration::ZERO));

        let (stand, began) = (ExporterFixture::new([Err("refused".into())]), Instant::now());
        stand.span();
        sleep(Duration::from_millis(1_100)).await;
        stand.exporter.stop(Duration::from_secs(1)).await;
        assert_eq!((stand.tracer.counts().failed, stand.told.asked.lock().unwrap().len()), (1, 2));
        assert!(began.elapsed() < Duration::from_millis(1_200), "{:?}", began.elapsed());

        struct Silent;
        impl Collector for Silent {
            fn take(&self, _body: Bytes) -> BoxFuture<'_, Result<CollectorResponse, String>> {
                Box::pin(std::future::pending())
            }
        }
        let (tracer, ended) = Tracer::new(1.0, || 0, || 1);
        let (exporter, began) = (Exporter::start(ended, Resource::new(), Arc::new(Silent)), Instant::now());
        drop(tracer.begin("a", SpanKind::Internal));
        advance(Duration::from_secs(2)).await;
        exporter.stop(Duration::from_secs(1)).await;
        assert!(began.elapsed() < Duration::from_millis(3_100), "{:?}", began.elapsed());
    }
}
