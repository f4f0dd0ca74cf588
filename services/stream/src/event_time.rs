//! Parses timestamps in records and durations in job descriptions, all to ms.

use crate::decimal::FixedDecimal;
use common::units::parse_duration;
use jiff::Timestamp;
use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use serde_json::Value;

/// A timestamp of at least this is in milliseconds, a smaller one in seconds; both give plausible dates.
const MS_FROM: f64 = 1e11;

/// The maximum duration: 10 years.
const LENGTH_MS_MAX: u64 = 10 * 366 * 86_400_000;

/// Parses a record's timestamp to ms since 1970.
///
/// # Errors
/// If the value is not a timestamp.
pub(crate) fn parse_timestamp(value: &Value, format: Option<&str>) -> Result<i64, String> {
    let text = match (value, format) {
        (Value::String(text), None) => match FixedDecimal::parse(text) {
            Some(amount) => return parse_epoch_number(amount),
            None => text,
        },
        (Value::String(text), Some(format)) => return parse_with_format(text, format),
        (number, _) => {
            return FixedDecimal::from_json(number)
                .ok_or_else(|| format!("invalid time: {number}"))
                .and_then(parse_epoch_number);
        }
    };
    text.parse::<Timestamp>()
        .map(Timestamp::as_millisecond)
        .map_err(|_| format!("not a time like 2030-01-31T12:00:00Z: {text}"))
}

fn parse_epoch_number(amount: FixedDecimal) -> Result<i64, String> {
    let number: f64 = amount.to_string().parse().map_err(|_| format!("invalid time: {amount}"))?;
    let ms = if number.abs() >= MS_FROM { number } else { number * 1_000.0 };
    match ms.abs() < 1e15 {
        // Below 2⁵³ and rounded: nothing is lost.
        true => Ok(ms.round() as i64),
        false => Err(format!("invalid time: {amount}")),
    }
}

/// Parses with an explicit format. The default zone is UTC.
fn parse_with_format(text: &str, format: &str) -> Result<i64, String> {
    let wrong = |error: jiff::Error| format!("not a time of the form {format}: {text}: {error}");
    let broken_down = strtime::parse(format, text).map_err(wrong)?;
    if broken_down.offset().is_some() {
        return broken_down.to_timestamp().map(Timestamp::as_millisecond).map_err(wrong);
    }
    let local = broken_down.to_datetime().map_err(wrong)?;
    TimeZone::UTC.to_timestamp(local).map(Timestamp::as_millisecond).map_err(wrong)
}

/// `250ms`, `5s`, `1m30s`, `2h`, `7d`. The unit is required, because records have times in seconds or milliseconds.
///
/// # Errors
/// If the text is not a duration.
pub(crate) fn parse_duration_ms(text: &str) -> Result<u64, String> {
    let length = parse_duration(text).ok().filter(|_| text.ends_with(char::is_alphabetic));
    length
        .and_then(|length| u64::try_from(length.as_millis()).ok())
        .filter(|ms| *ms <= LENGTH_MS_MAX)
        .ok_or_else(|| format!("must be a length of time as 250ms, 5s, 1m, 2h or 7d, not {text:?}"))
}

/// Formats a timestamp for display.
pub(crate) fn format_timestamp(ms: i64) -> String {
    Timestamp::from_millisecond(ms).map_or_else(|_| ms.to_string(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Seconds, milliseconds, the standard format and a custom format all parse to the same instant.
    #[test]
    fn times_are_read() {
        let ms = 971_186_136_000;
        for value in
            [json!(971186136), json!(971186136000_i64), json!("971186136"), json!("2000-10-10T13:55:36Z")]
        {
            assert_eq!(parse_timestamp(&value, None), Ok(ms), "{value}");
        }
        let apache = "%d/%b/%Y:%H:%M:%S %z";
        assert_eq!(parse_timestamp(&json!("10/Oct/2000:06:55:36 -0700"), Some(apache)), Ok(ms));
        assert_eq!(parse_timestamp(&json!("2000-10-10 13:55:36"), Some("%Y-%m-%d %H:%M:%S")), Ok(ms));
        assert_eq!(parse_timestamp(&json!(0.25), None), Ok(250));
        for value in [json!("yesterday"), json!(null), json!(1e17), json!("2000-10-10")] {
            assert!(parse_timestamp(&value, None).is_err(), "{value}");
        }
        assert_eq!(format_timestamp(ms), "2000-10-10T13:55:36Z");
    }

    #[test]
    fn lengths_have_units() {
        assert_eq!(
            ["250ms", "5s", "1m", "1m30s", "2h", "7d"].map(|text| parse_duration_ms(text).unwrap()),
            [250, 5_000, 60_000, 90_000, 7_200_000, 604_800_000]
        );
        for text in ["", "5", "m", "1.5h", "-1s", "1 s", "9999999999d"] {
            assert!(parse_duration_ms(text).is_err(), "{text}");
        }
    }
}
