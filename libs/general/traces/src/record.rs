//! The data of a finished span.

use proto::trace::{SpanId, TraceId, TraceState};
use std::borrow::Cow;

/// A span's role in a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// It involves no other program.
    Internal,
    /// It answers another program.
    Server,
    /// It waits for another program's answer.
    Client,
}

/// The value of a span attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttributeValue {
    /// A string.
    Text(Cow<'static, str>),
    /// A whole number.
    Number(i64),
}

impl From<&'static str> for AttributeValue {
    fn from(text: &'static str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for AttributeValue {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<Cow<'static, str>> for AttributeValue {
    fn from(text: Cow<'static, str>) -> Self {
        Self::Text(text)
    }
}

impl From<u64> for AttributeValue {
    fn from(number: u64) -> Self {
        Self::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// A span's parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParentSpanRef {
    /// The parent's span id.
    pub span: SpanId,
    /// Whether the parent is in another program or node.
    pub is_remote: bool,
}

/// A finished span. Times are Unix nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpanRecord {
    /// The trace.
    pub trace: TraceId,
    /// The trace's `tracestate`.
    pub state: TraceState,
    /// The span's id.
    pub span: SpanId,
    /// `None` for a trace's root span.
    pub parent: Option<ParentSpanRef>,
    /// The operation's name, without per-request detail.
    pub name: Cow<'static, str>,
    /// The span's role.
    pub kind: SpanKind,
    /// When it began.
    pub began_ns: u64,
    /// When it ended.
    pub ended_ns: u64,
    /// The span's attributes.
    pub attributes: Vec<(&'static str, AttributeValue)>,
    /// Why it failed; `None` where it did not.
    pub failure: Option<String>,
}
