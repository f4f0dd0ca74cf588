//! Loki's notations for the values of parameters. As there, an empty value is the same as none.

use super::response::ApiError;
use service_host::Host;
use service_lines::Direction;
use service_logql::LogqlQuery;
use service_promql::parse_duration_ms;
use service_segments::run_blocking;
use std::ops::Range;

pub(super) const MILLISECOND_NS: i64 = 1_000_000;
pub(super) const HOUR_MS: i64 = 3_600_000;

const ENTRIES_DEFAULT: usize = 100;
const ENTRIES_MAX: usize = 50_000;

/// Parses off the runtime's threads, because regular expressions can take long to compile.
pub(super) async fn parse_query(text: &str) -> Result<LogqlQuery, ApiError> {
    let text = text.to_owned();
    Ok(run_blocking(move || LogqlQuery::parse(&text)).await??)
}

/// The end of the current millisecond, so that a range up to now has the lines that have just arrived.
pub(super) async fn now_ns(host: &Host) -> Result<i64, ApiError> {
    let now_ms = host.cluster_time().await.map_err(proto::IntoError::into_error)?.agreed_unix_ms();
    Ok((now_ms as i64 + 1) * MILLISECOND_NS)
}

/// The range of `start`, `end` and `since`, in that order.
pub(super) async fn range_ns(
    host: &Host,
    [start, end, since]: [&Option<String>; 3],
    since_default_ms: i64,
) -> Result<Range<i64>, ApiError> {
    let now_ns = now_ns(host).await?;
    let end_ns = time_ns("end", end)?.unwrap_or(now_ns);
    let since_ns = duration_ms("since", since)?.unwrap_or(since_default_ms) * MILLISECOND_NS;
    let start_ns = time_ns("start", start)?.unwrap_or(end_ns.min(now_ns).saturating_sub(since_ns).max(0));
    if end_ns < start_ns {
        Err(ApiError::invalid_parameter("end", "it is before the start"))
    } else {
        Ok(start_ns..end_ns)
    }
}

pub(super) fn time_ns(name: &str, text: &Option<String>) -> Result<Option<i64>, ApiError> {
    convert(name, text, "Unix nanoseconds or seconds, or a time in RFC 3339", parse_time_ns)
}

pub(super) fn duration_ms(name: &str, text: &Option<String>) -> Result<Option<i64>, ApiError> {
    convert(name, text, "seconds or a duration such as 1m30s", parse_duration_ms)
}

pub(super) fn limit(text: &Option<String>) -> Result<usize, ApiError> {
    let parse = |text: &str| text.parse().ok().filter(|limit| (1..=ENTRIES_MAX).contains(limit));
    Ok(convert("limit", text, &format!("1 to {ENTRIES_MAX}"), parse)?.unwrap_or(ENTRIES_DEFAULT))
}

pub(super) fn direction(text: &Option<String>) -> Result<Direction, ApiError> {
    let parse = |text: &str| match &*text.to_ascii_lowercase() {
        "forward" => Some(Direction::Forward),
        "backward" => Some(Direction::Backward),
        _ => None,
    };
    Ok(convert("direction", text, "forward or backward", parse)?.unwrap_or(Direction::Backward))
}

fn convert<T>(
    name: &str,
    text: &Option<String>,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, ApiError> {
    let invalid = |text| ApiError::invalid_parameter(name, &format!("expected {expected}: {text:.100}"));
    text.as_deref()
        .filter(|text| !text.is_empty())
        .map(|text| parse(text).ok_or_else(|| invalid(text)))
        .transpose()
}

/// A number with a fraction or with at most ten digits is in seconds.
fn parse_time_ns(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
        return Some(text.parse::<jiff::Timestamp>().ok()?.as_nanosecond().clamp(0, i64::MAX.into()) as i64);
    }
    if whole.len() > 10 && fraction.is_empty() {
        return whole.parse().ok();
    }
    format!("{whole}{fraction:0<9.9}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_three_notations() {
        for text in ["1798311600500000000", "1798311600.5", "2026-12-26T20:00:00.5+01:00"] {
            assert_eq!(parse_time_ns(text), Some(1_798_311_600_500_000_000), "{text}");
        }
        assert_eq!(parse_time_ns("1798311600"), Some(1_798_311_600_000_000_000));
        assert_eq!(["-1", "now", "1.2.3", "99999999999999999999"].map(parse_time_ns), [None; 4]);
    }
}
