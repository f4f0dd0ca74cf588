//! What became of a request on its way through programs and nodes.
//!
//! # The problem
//! A slow request has been in a program, a proxy, one node and then another. Each of them knows its own part. W3C's trace
//! context lets them say of which request they speak, and a collector puts the parts together.
//!
//! # Vocabulary
//! A **trace** is all that was done for one request, wherever that was. It consists of **spans**: something with a beginning
//! and an end, done for the sake of another span, its **parent**. A **context** names a trace and the span that asks; it
//! travels in two headers. Who begins a trace decides whether it is **sampled**, which means told to a collector; all others
//! keep to that.
//!
//! # How spans flow
//! ```text
//!   header ──▶ Tracer ── sampled? ──▶ Span ──▶ child spans, a context for the next program
//!                │ no: nothing more      │ dropped: it has ended
//!                ▼                       ▼
//!            no allocation,          queue, bounded ──▶ Exporter ── OTLP ──▶ collector
//!            no clock                    │ full: counted and lost
//! ```
//! Nothing here waits for a collector but the exporter. Clocks and randomness are handed in.
//!
//! # Example
//! ```
//! use traces::{Kind, Tracer};
//!
//! // A real clock tells nanoseconds since 1970, and real numbers are random.
//! let (tracer, mut ended) = Tracer::new(1.0, || 1_000, || 7);
//! let request = tracer.begin("GET", Kind::Server).expect("all are traced");
//! drop(request.child("disk", Kind::Internal));
//! drop(request);
//! let names: Vec<_> = ended.ready(10).into_iter().map(|record| record.name).collect();
//! assert_eq!(names, ["disk", "GET"]);
//! ```
//!
//! # What is missing
//! - Links between traces: what is done for several at once is in the trace of one of them.
//! - Baggage, and headers of other systems (B3, `uber-trace-id`).

mod current;
#[cfg(feature = "export")]
pub mod export;
mod http;
mod record;
mod recorder;
mod span;
mod tracer;

pub use current::{current, within};
pub use proto::trace::{Context, NoContext, SpanId, State, TRACEPARENT, TRACESTATE, TraceId};
pub use record::{Kind, Parent, Record, Value};
pub use recorder::{Counts, Ended};
pub use span::Span;
pub use tracer::Tracer;
