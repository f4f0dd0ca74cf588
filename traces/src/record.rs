//! What is told of a span once it has ended.

use proto::trace::{SpanId, State, TraceId};
use std::borrow::Cow;

/// What a span is to those on its other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Nobody else takes part.
    Internal,
    /// It answers another program.
    Server,
    /// It waits for another program's answer.
    Client,
}

/// What stands under a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Words.
    Text(Cow<'static, str>),
    /// A whole number.
    Number(i64),
}

impl From<&'static str> for Value {
    fn from(text: &'static str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<Cow<'static, str>> for Value {
    fn from(text: Cow<'static, str>) -> Self {
        Self::Text(text)
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// For whose sake a span was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parent {
    /// Its number.
    pub span: SpanId,
    /// Whether that is another program's, or another node's.
    pub is_remote: bool,
}

/// See the module. Times are nanoseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The trace.
    pub trace: TraceId,
    /// What systems on the way keep with the trace.
    pub state: State,
    /// Its own number.
    pub span: SpanId,
    /// `None` for the first of a trace.
    pub parent: Option<Parent>,
    /// What was done: one of a few, without what differs from request to request.
    pub name: Cow<'static, str>,
    /// See there.
    pub kind: Kind,
    /// When it began.
    pub began_ns: u64,
    /// When it ended.
    pub ended_ns: u64,
    /// What else there is to say.
    pub attributes: Vec<(&'static str, Value)>,
    /// Why it failed; `None` where it did not.
    pub failure: Option<String>,
}
