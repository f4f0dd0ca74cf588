//! Spans. A span ends when it is dropped, even if its request was cancelled.

use crate::record::{AttributeValue, ParentSpanRef, SpanKind, SpanRecord};
use crate::recorder::SpanQueueSender;
use proto::trace::{SpanId, TraceContext, TraceId, TraceState};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// One timed operation of a traced request.
pub struct Span {
    recorder: Arc<SpanQueueSender>,
    anchor: ClockAnchor,
    /// `None` only while this is dropped.
    record: Option<SpanRecord>,
    /// If set, neither this span nor its later children are recorded.
    is_discarded: bool,
}

/// One instant on both the monotonic and the wall clock. All local spans of a trace share it, so a wall clock jump cannot
/// skew them.
#[derive(Clone, Copy)]
struct ClockAnchor {
    moment: Instant,
    unix_ns: u64,
}

impl ClockAnchor {
    fn unix_ns(self, moment: Instant) -> u64 {
        let ns = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        match moment.checked_duration_since(self.moment) {
            Some(later) => self.unix_ns.saturating_add(ns(later)),
            None => self.unix_ns.saturating_sub(ns(self.moment - moment)),
        }
    }
}

impl Span {
    /// The first local span of a trace. It continues the context `came`, or starts a trace.
    pub(crate) fn new_local_root(
        recorder: Arc<SpanQueueSender>,
        came: Option<TraceContext>,
        name: Cow<'static, str>,
        kind: SpanKind,
        began: Instant,
    ) -> Self {
        let anchor = ClockAnchor { moment: Instant::now(), unix_ns: recorder.now_ns() };
        let (trace, state, parent) = match came {
            Some(TraceContext { trace, span, state, .. }) => {
                (trace, state, Some(ParentSpanRef { span, is_remote: true }))
            }
            None => (recorder.new_trace_id(), TraceState::default(), None),
        };
        Self::new(recorder, anchor, (trace, state, parent), name, kind, began)
    }

    fn new(
        recorder: Arc<SpanQueueSender>,
        anchor: ClockAnchor,
        (trace, state, parent): (TraceId, TraceState, Option<ParentSpanRef>),
        name: Cow<'static, str>,
        kind: SpanKind,
        began: Instant,
    ) -> Self {
        let (span, began_ns) = (recorder.new_span_id(), anchor.unix_ns(began));
        let (attributes, failure) = (Vec::new(), None);
        let record = SpanRecord {
            trace,
            state,
            span,
            parent,
            name,
            kind,
            began_ns,
            ended_ns: began_ns,
            attributes,
            failure,
        };
        Self { recorder, anchor, record: Some(record), is_discarded: false }
    }

    fn as_span_record(&self) -> &SpanRecord {
        self.record.as_ref().expect("the record leaves when the span is dropped")
    }

    fn record_mut(&mut self) -> &mut SpanRecord {
        self.record.as_mut().expect("the record leaves when the span is dropped")
    }

    /// The span's id.
    pub fn id(&self) -> SpanId {
        self.as_span_record().span
    }

    /// The context to propagate, with this span as the parent.
    pub fn context(&self) -> TraceContext {
        let SpanRecord { trace, span, state, .. } = self.as_span_record();
        TraceContext { trace: *trace, span: *span, is_sampled: true, state: state.clone() }
    }

    /// Starts a child span.
    pub fn child(&self, name: impl Into<Cow<'static, str>>, kind: SpanKind) -> Self {
        self.child_started_at(name.into(), kind, Instant::now())
    }

    /// Records a child span that has already finished.
    pub fn tell(&self, name: &'static str, began: Instant, ended: Instant) {
        let mut child = self.child_started_at(name.into(), SpanKind::Internal, began);
        if let Some(mut record) = child.record.take().filter(|_| !self.is_discarded) {
            record.ended_ns = self.anchor.unix_ns(ended);
            self.recorder.enqueue_span(record);
        }
    }

    fn child_started_at(&self, name: Cow<'static, str>, kind: SpanKind, began: Instant) -> Self {
        let SpanRecord { trace, span, state, .. } = self.as_span_record();
        let parent = ParentSpanRef { span: *span, is_remote: false };
        let of = (*trace, state.clone(), Some(parent));
        let mut child = Self::new(self.recorder.clone(), self.anchor, of, name, kind, began);
        child.is_discarded = self.is_discarded;
        child
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.as_span_record().name
    }

    /// Changes the span's name.
    pub fn rename(&mut self, name: impl Into<Cow<'static, str>>) {
        self.record_mut().name = name.into();
    }

    /// Adds an attribute. Set each name only once.
    pub fn set(&mut self, name: &'static str, value: impl Into<AttributeValue>) {
        self.record_mut().attributes.push((name, value.into()));
    }

    /// Marks the span as failed, with a reason.
    pub fn fail(&mut self, why: impl Into<String>) {
        self.record_mut().failure = Some(why.into());
    }

    /// Discards this span and all children created from now on.
    pub fn give_up(&mut self) {
        self.is_discarded = true;
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(mut record) = self.record.take().filter(|_| !self.is_discarded) {
            record.ended_ns = self.anchor.unix_ns(Instant::now());
            self.recorder.enqueue_span(record);
        }
    }
}
