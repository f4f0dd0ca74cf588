//! W3C trace context: the trace and parent span of a request. Parses and formats the `traceparent` header.

mod state;

pub use state::TraceState;

use std::fmt;
use std::num::{NonZeroU64, NonZeroU128};
use std::str::FromStr;

/// The header that names the trace.
pub const TRACEPARENT: &str = "traceparent";

/// The header that carries vendor-specific trace data.
pub const TRACESTATE: &str = "tracestate";

/// `00-<32 digits>-<16 digits>-<2 digits>`.
const TEXT_BYTES: usize = 55;

/// The one flag that the recommendation knows.
const SAMPLED: u8 = 1;

/// A trace's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceId(pub NonZeroU128);

/// A span's number, which is its own within a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanId(pub NonZeroU64);

/// The context propagated with a request. Displays as the `traceparent` header.
///
/// ```
/// let header = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
/// let context: proto::trace::TraceContext = header.parse()?;
/// assert!(context.is_sampled);
/// assert_eq!(context.to_string(), header);
/// # Ok::<(), proto::trace::ParseTraceContextError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace.
    pub trace: TraceId,
    /// The calling span.
    pub span: SpanId,
    /// Whether the trace is exported to a collector.
    pub is_sampled: bool,
    /// The `tracestate`, propagated unchanged.
    pub state: TraceState,
}

/// The text is not a valid `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a trace's context looks like 00-<32 digits>-<16 digits>-01, in lowercase hexadecimal")]
pub struct ParseTraceContextError;

impl TraceContext {
    /// Parses the context from a request's headers; `header` yields all values of one header in order. Returns `None` if
    /// `traceparent` is missing, repeated or invalid, so a new trace starts.
    pub fn from_headers<'h, V>(header: impl Fn(&'static str) -> V) -> Option<Self>
    where
        V: Iterator<Item = &'h [u8]>,
    {
        let mut parents = header(TRACEPARENT);
        let (Some(parent), None) = (parents.next(), parents.next()) else { return None };
        let context = parse_traceparent(parent)?;
        // An unsampled trace has no state worth propagating.
        let state = if context.is_sampled {
            TraceState::from_headers(header(TRACESTATE))
        } else {
            TraceState::default()
        };
        Some(Self { state, ..context })
    }

    /// Sets the state from a `tracestate` header. An invalid header is dropped.
    #[must_use]
    pub fn with_state(self, tracestate: &str) -> Self {
        Self { state: TraceState::from_headers([tracestate.as_bytes()].into_iter()), ..self }
    }
}

impl FromStr for TraceContext {
    type Err = ParseTraceContextError;

    fn from_str(text: &str) -> Result<Self, ParseTraceContextError> {
        parse_traceparent(text.as_bytes()).ok_or(ParseTraceContextError)
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{}-{:02x}", self.trace, self.span, u8::from(self.is_sampled))
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Later versions start with the same fields and may continue after another dash. Version ff is invalid.
fn parse_traceparent(text: &[u8]) -> Option<TraceContext> {
    let (text, more) = text.trim_ascii().split_at_checked(TEXT_BYTES)?;
    let is_whole = match parse_hex(&text[..2])? {
        0 => more.is_empty(),
        0xff => false,
        _ => more.first().is_none_or(|byte| *byte == b'-'),
    };
    let has_dashes = [2, 35, 52].into_iter().all(|at| text[at] == b'-');
    let trace = NonZeroU128::new(parse_hex(&text[3..35])?)?;
    let span = NonZeroU64::new(u64::try_from(parse_hex(&text[36..52])?).ok()?)?;
    let flags = u8::try_from(parse_hex(&text[53..55])?).ok()?;
    let context = TraceContext {
        trace: TraceId(trace),
        span: SpanId(span),
        is_sampled: flags & SAMPLED != 0,
        state: TraceState::default(),
    };
    (is_whole && has_dashes).then_some(context)
}

/// Lowercase hexadecimal digits, 32 at most.
fn parse_hex(digits: &[u8]) -> Option<u128> {
    let digit = |number: u128, byte: &u8| {
        let digit = match byte {
            b'0'..=b'9' => byte - b'0',
            b'a'..=b'f' => byte - b'a' + 10,
            _ => return None,
        };
        Some(number << 4 | u128::from(digit))
    };
    digits.iter().try_fold(0, digit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const GOOD: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    /// Contexts round-trip, except for unknown flags.
    #[test]
    fn contexts_go_round() {
        for text in [GOOD, &GOOD.replace("-01", "-00")] {
            let context: TraceContext = text.parse().unwrap();
            assert_eq!((context.to_string().as_str(), context.is_sampled), (text, text.ends_with('1')));
        }
        let known: TraceContext = GOOD.parse().unwrap();
        for (flags, is_sampled) in [("ff", true), ("03", true), ("02", false), ("fe", false)] {
            let context: TraceContext = GOOD.replace("-01", &format!("-{flags}")).parse().unwrap();
            assert_eq!(context, TraceContext { is_sampled, ..known.clone() }, "{flags}");
        }
        assert_eq!(format!(" {GOOD}\t").parse(), Ok(known));
    }

    /// Later versions are read by their first parts, whatever follows behind a dash.
    #[test]
    fn later_versions_are_read() {
        let known: TraceContext = GOOD.parse().unwrap();
        for (version, more) in [("01", ""), ("cc", "-"), ("fe", "-what-the-future-will-be-like")] {
            let text = format!("{version}{}{more}", &GOOD[2..]);
            assert_eq!(text.parse().as_ref(), Ok(&known), "{text}");
        }
        for (version, more) in [("ff", ""), ("01", "."), ("01", "0"), ("00", "-"), ("00", "-00")] {
            let text = format!("{version}{}{more}", &GOOD[2..]);
            assert_eq!(text.parse::<TraceContext>(), Err(ParseTraceContextError), "{text}");
        }
    }

    /// Anything else is no context: ids of nothing but zeros, capitals, other dashes, other lengths.
    #[test]
    fn wrong_contexts_are_refused() {
        let zeros =
            |from: usize, to: usize| format!("{}{}{}", &GOOD[..from], "0".repeat(to - from), &GOOD[to..]);
        for bad in [
            "",
            "00",
            &GOOD[..54],
            &GOOD.to_uppercase(),
            &GOOD.replace("0af7", "0Af7"),
            &GOOD.replace('-', "_"),
            &GOOD.replace("-b7", "b-7"),
            &GOOD.replace("0af7", "+af7"),
            &GOOD.replace("-01", "-0x"),
            &format!("0x{}", &GOOD[2..]),
            &zeros(3, 35),
            &zeros(36, 52),
        ] {
            assert_eq!(bad.parse::<TraceContext>(), Err(ParseTraceContextError), "{bad}");
        }
    }

    /// Exactly one `traceparent` is required; an invalid state drops only the state.
    #[test]
    fn headers_are_read() {
        let read = |parents: &[&'static str], states: &[&'static str]| {
            TraceContext::from_headers(|name| {
                let values = if name == TRACEPARENT { parents } else { states };
                values.iter().map(|value| value.as_bytes())
            })
        };
        let known: TraceContext = GOOD.parse().unwrap();
        assert_eq!(read(&[GOOD], &[]), Some(known.clone()));
        assert_eq!(read(&[GOOD], &["a=1", "b=2"]), Some(known.clone().with_state("a=1,b=2")));
        assert_eq!(read(&[GOOD], &["a=1", "B"]), Some(known));
        assert_eq!((read(&[], &["a=1"]), read(&[GOOD, GOOD], &[])), (None, None));
    }

    proptest! {
        /// The parser never panics, and any context that it accepts round-trips.
        #[test]
        fn hostile_bytes_are_read_or_refused(mut text in proptest::collection::vec(any::<u8>(), 0..80), of_context: bool) {
            if of_context {
                let count = text.len().min(3);
                let mut changed = GOOD.as_bytes().to_vec();
                text.iter().take(count).for_each(|byte| changed[usize::from(*byte) % TEXT_BYTES] = byte % 128);
                text = changed;
            }
            if let Some(context) = parse_traceparent(&text) {
                prop_assert_eq!(context.to_string().parse(), Ok(context));
            }
        }
    }
}
