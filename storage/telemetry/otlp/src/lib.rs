//! Decodes OTLP over HTTP: log records as Loki maps them, and data points as Prometheus 3 translates them. It stores nothing.
//!
//! ```text
//!   JSON ──▶ json ──▶ protobuf ──┬──▶ logs ──▶ a LogSink
//!                        ▲       └──▶ metrics ──▶ points ──▶ samples
//!   protobuf ────────────┘                 └──▶ Rejections ──▶ reply
//! ```
//! A **request** has **resources**, such as a process. Each has **scopes**, such as a library, and each scope has log records, or
//! metrics with **data points**. All of them have **attributes**. A record or point that cannot be stored is **rejected**: the reply
//! counts it, and the others are stored. Only a malformed request is refused whole.
//!
//! Protobuf is read in place, one record or point at a time. So decoding needs no memory beyond the request and one of those.
//!
//! # What is missing
//! - gRPC, traces and profiles.
//! - Delta temporality, which needs the sum of all earlier points, at whichever node they arrived.
//! - Exemplars, the minimum and maximum of a histogram, and the start times of points.

mod error;
#[cfg(any(test, debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod json;
mod logs;
mod metrics;
mod names;
mod points;
mod reply;
mod schema;
#[cfg(test)]
mod tests;
mod value;

pub use error::{OtlpError, Rejections};
pub use json::{json_to_protobuf, protobuf_bytes_max};
pub use logs::{LogRecord, LogSink, UNKNOWN_SERVICE, read_logs};
pub use metrics::{MetricsReport, read_metrics};
pub use reply::{Encoding, Signal};
