//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `AttributeValue`"]
pub use crate::AttributeValue as Value;
#[deprecated = "use `ParseTraceContextError`"]
pub use crate::ParseTraceContextError as NoContext;
#[deprecated = "use `SpanKind`"]
pub use crate::SpanKind as Kind;

#[deprecated = "use `FinishedSpanReceiver`"]
pub type Ended = crate::FinishedSpanReceiver;
#[deprecated = "use `ParentSpanRef`"]
pub type Parent = crate::ParentSpanRef;
#[deprecated = "use `SpanExportCounts`"]
pub type Counts = crate::SpanExportCounts;
#[deprecated = "use `SpanRecord`"]
pub type Record = crate::SpanRecord;
#[deprecated = "use `TraceContext`"]
pub type Context = crate::TraceContext;
#[deprecated = "use `TraceState`"]
pub type State = crate::TraceState;

#[deprecated = "use `current_trace_context`"]
pub fn current() -> Option<proto::trace::TraceContext> {
    crate::current_trace_context()
}

#[deprecated = "use `with_trace_context`"]
pub async fn within<T>(context: proto::trace::TraceContext, work: impl Future<Output = T>) -> T {
    crate::with_trace_context(context, work).await
}

#[cfg(feature = "export")]
pub(crate) mod export_names {

    #[deprecated = "use `CollectorResponse`"]
    pub type Answer = crate::export::CollectorResponse;
}
