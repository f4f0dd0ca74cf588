//! Decides which requests are traced. If a request has a context, its sampled flag decides; other requests are sampled at a
//! configured ratio.

use crate::record::SpanKind;
use crate::recorder::{FinishedSpanReceiver, SpanExportCounts, SpanQueueSender};
use crate::span::Span;
use proto::trace::TraceContext;
use std::borrow::Cow;
use std::sync::Arc;
use tokio::time::Instant;

/// Samples requests and starts their spans. Clones share state. The default traces nothing and costs nothing.
#[derive(Clone, Default)]
pub struct Tracer(Option<EnabledTracerState>);

#[derive(Clone)]
struct EnabledTracerState {
    recorder: Arc<SpanQueueSender>,
    /// A request without a context is traced if its random number is below this; 2⁶⁴ traces all.
    sample_threshold: u128,
}

impl Tracer {
    /// Traces `share` of the requests that bring no context, from 0 to 1. `clock` gives nanoseconds since 1970, `random`
    /// random numbers.
    pub fn new(
        share: f64,
        clock: impl Fn() -> u64 + Send + Sync + 'static,
        random: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> (Self, FinishedSpanReceiver) {
        let (recorder, ended) = SpanQueueSender::new(Box::new(clock), Box::new(random));
        // A ratio that is out of range or NaN is clamped.
        let drawn_below = (share.min(1.0) * 2_f64.powi(64)) as u128;
        (
            Self(Some(EnabledTracerState { recorder: Arc::new(recorder), sample_threshold: drawn_below })),
            ended,
        )
    }

    /// Whether anything is traced.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts a span for a request without a context; `None` if it is not sampled.
    pub fn begin(&self, name: impl Into<Cow<'static, str>>, kind: SpanKind) -> Option<Span> {
        self.start_local_root_span(|| None, name, kind, Instant::now)
    }

    /// Starts a span that continues a remote trace; `None` if that is not sampled.
    pub fn go_on(
        &self,
        context: TraceContext,
        name: impl Into<Cow<'static, str>>,
        kind: SpanKind,
    ) -> Option<Span> {
        self.0.as_ref().filter(|_| context.is_sampled)?;
        self.start_local_root_span(|| Some(context), name, kind, Instant::now)
    }

    /// Starts a request's span, in the trace that `came` returns, if any. `came` and `began` are called only if needed.
    pub(crate) fn start_local_root_span(
        &self,
        came: impl FnOnce() -> Option<TraceContext>,
        name: impl Into<Cow<'static, str>>,
        kind: SpanKind,
        began: impl FnOnce() -> Instant,
    ) -> Option<Span> {
        let EnabledTracerState { recorder, sample_threshold: drawn_below } = self.0.as_ref()?;
        let came = came();
        let is_sampled = match &came {
            Some(context) => context.is_sampled,
            None => u128::from(recorder.random_u64()) < *drawn_below,
        };
        is_sampled.then(|| Span::new_local_root(recorder.clone(), came, name.into(), kind, began()))
    }

    /// The export counts of its spans so far.
    pub fn counts(&self) -> SpanExportCounts {
        self.0.as_ref().map(|tracing| tracing.recorder.export_counts()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;
    use tokio::time::advance;

    const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    /// A tracer whose random numbers sweep the whole range once, in this many steps.
    fn tracer(share: f64, steps: u64) -> (Tracer, FinishedSpanReceiver) {
        let drawn = AtomicU64::new(0);
        let step = u64::MAX / steps;
        Tracer::new(share, || 1_000_000, move || drawn.fetch_add(step, Ordering::Relaxed))
    }

    /// Requests without a context are sampled at the configured ratio; the bounds mean all and none.
    #[tokio::test]
    async fn a_share_is_traced() {
        for (share, expected) in
            [(0.0, 0), (0.25, 250), (1.0, 1_000), (7.0, 1_000), (-1.0, 0), (f64::NAN, 1_000)]
        {
            let (tracer, _ended) = tracer(share, 1_000);
            let is_taken = |_: &i32| {
                // Each span draws numbers of its own: only the decision counts here.
                let EnabledTracerState { recorder, sample_threshold: drawn_below } =
                    tracer.0.as_ref().unwrap();
                u128::from(recorder.random_u64()) < *drawn_below
            };
            let taken = (0..1_000).filter(is_taken).count();
            assert!(taken.abs_diff(expected) <= 1, "{share}: {taken}");
        }
    }

    /// The caller's sampled flag overrides the share; a disabled tracer records nothing.
    #[tokio::test]
    async fn the_caller_decides() {
        let sampled: TraceContext = SAMPLED.parse().unwrap();
        let unsampled = TraceContext { is_sampled: false, ..sampled.clone() };
        for share in [0.0, 1.0] {
            let (tracer, _ended) = tracer(share, 10);
            let goes_on = |context: &TraceContext| {
                let came = || Some(context.clone());
                let begun = tracer.start_local_root_span(came, "a", SpanKind::Server, Instant::now).is_some();
                assert_eq!(begun, tracer.go_on(context.clone(), "a", SpanKind::Server).is_some());
                begun
            };
            assert_eq!((goes_on(&sampled), goes_on(&unsampled)), (true, false));
        }
        let off = Tracer::default();
        assert!(off.go_on(sampled, "a", SpanKind::Server).is_none() && !off.is_on());
        assert!(off.begin("a", SpanKind::Server).is_none());
        assert_eq!(off.counts(), SpanExportCounts::default());
    }

    /// Spans reference their parents, and their times stay consistent even if the wall clock stands still.
    #[tokio::test(start_paused = true)]
    async fn spans_hang_together() {
        let (tracer, mut ended) = tracer(1.0, 1 << 40);
        let began = Instant::now();
        advance(Duration::from_nanos(300)).await;
        let came: TraceContext = SAMPLED.parse().unwrap();
        let came = came.with_state("a=1");
        let request = tracer
            .start_local_root_span(|| Some(came.clone()), "request", SpanKind::Server, || began)
            .unwrap();
        let hop = request.child("hop", SpanKind::Client);
        advance(Duration::from_nanos(500)).await;
        let next = hop.context();
        drop(hop);
        request.tell("stage", began, Instant::now() - Duration::from_nanos(100));
        drop(request);
        let [hop, stage, request] = ended.ready(9).try_into().unwrap();
        assert_eq!((request.began_ns, request.ended_ns), (1_000_000 - 300, 1_000_500));
        assert_eq!((hop.began_ns, hop.ended_ns), (1_000_000, 1_000_500));
        assert_eq!((stage.began_ns, stage.ended_ns), (1_000_000 - 300, 1_000_400));
        assert_eq!(request.parent.map(|parent| (parent.span, parent.is_remote)), Some((came.span, true)));
        for child in [&hop, &stage] {
            assert_eq!(
                child.parent.map(|parent| (parent.span, parent.is_remote)),
                Some((request.span, false))
            );
            assert_eq!((child.trace, &child.state), (came.trace, &came.state));
        }
        assert_eq!(next, TraceContext { span: hop.span, ..came });
    }

    /// Without a consumer, spans beyond the queue's capacity are counted and dropped without blocking.
    #[tokio::test]
    async fn a_full_queue_loses_and_counts() {
        let (tracer, mut ended) = tracer(1.0, 1 << 40);
        for _ in 0..10_000 {
            drop(tracer.begin("a", SpanKind::Internal));
        }
        let (kept, dropped) = (ended.ready(usize::MAX).len(), tracer.counts().dropped);
        assert_eq!((kept as u64 + dropped, kept < 10_000), (10_000, true));
        drop(ended);
        drop(tracer.begin("a", SpanKind::Internal));
        assert_eq!(tracer.counts(), SpanExportCounts { dropped: dropped + 1, ..SpanExportCounts::default() });
    }
}
