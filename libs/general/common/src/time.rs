//! The one parser of the times that people give to commands, routes and the console. Compatible protocols have their own rules.
//!
//! It reads RFC 3339, what git, Go, systemd and `date` print, `@SECONDS`, and relative times such as `10 minutes ago` and `+1h`.
//! The callers differ only in what a time without a zone means:
//!
//! | Function | For | Without a zone |
//! |---|---|---|
//! | [`parse_local_time`] | commands | this machine's zone |
//! | [`parse_utc_time`] | searches at a node, whose results are in UTC | UTC |
//! | [`parse_absolute_time`] | other routes | refused |
//!
//! It never guesses: an unknown zone, and a local time that a change of the clocks skips or repeats, are errors.

mod fields;
#[cfg(test)]
mod tests;
mod zone;

pub use fields::TimeForm;

use fields::TimeFields;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp, ZonedDateTime};
use zone::{apply_zone, local_zone};

const EXPECTED: &str =
    "expected a time such as \"2026-12-21 14:30\", 2026-12-21T14:30:00Z or \"10 minutes ago\"";

/// A point in time, and how it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedTime {
    /// Milliseconds since 1970; 0 for an earlier time.
    pub unix_ms: u64,
    /// The time in RFC 3339, which nodes of every release read. A text that had this form is unchanged.
    pub rfc3339: String,
    /// Which parts the text had.
    pub form: TimeForm,
    /// If the text named no zone: a sentence that repeats the time with the zone that was assumed.
    pub zone_note: Option<String>,
}

/// What fills in the parts that a text leaves out.
struct Defaults<'a> {
    now_ms: u64,
    /// Called only if the text needs it, so that a wrong `TZ` spoils no time that has its own zone.
    zone: &'a dyn Fn() -> Result<TimeZone, String>,
}

/// Parses a time that is in this machine's zone unless it names another.
///
/// # Errors
/// What is wrong with the text, or with the variable `TZ`.
pub fn parse_local_time(text: &str, now_ms: u64) -> Result<ParsedTime, String> {
    parse(text, Some(&Defaults { now_ms, zone: &|| local_zone(std::env::var_os("TZ").as_deref()) }))
}

/// Parses a time that is in UTC unless it names another zone.
///
/// # Errors
/// What is wrong with the text.
pub fn parse_utc_time(text: &str, now_ms: u64) -> Result<ParsedTime, String> {
    parse(text, Some(&Defaults { now_ms, zone: &|| Ok(TimeZone::UTC) }))
}

/// Parses a time that means the same on every machine and day: one with a date and a zone.
///
/// # Errors
/// What is wrong with the text.
pub fn parse_absolute_time(text: &str) -> Result<ParsedTime, String> {
    parse(text, None)
}

/// Parses a distance into the past: `90m ago`, `-90m`, `now`, or just `90m`. Searches try this first, since only the past has data.
pub fn parse_age_ms(text: &str) -> Option<u64> {
    let text = text.trim();
    let shift_ms = parse_shift_ms(text).or_else(|| parse_shift_ms(&format!("-{text}")))?;
    (shift_ms <= 0).then_some(shift_ms.unsigned_abs())
}

fn parse(text: &str, defaults: Option<&Defaults<'_>>) -> Result<ParsedTime, String> {
    let text = text.trim();
    let zoned = text.parse::<ZonedDateTime>().map(|time| time.timestamp());
    if let Ok(time) = zoned.or_else(|_| text.parse::<Timestamp>()) {
        return Ok(ParsedTime { rfc3339: text.to_owned(), ..ParsedTime::in_utc(time) });
    }
    if let Some(time) = parse_unix_time(text) {
        return Ok(ParsedTime::in_utc(time));
    }
    parse_words(text, defaults).map_err(|why| format!("{why}: {:?}", format!("{text:.80}")))
}

fn parse_words(text: &str, defaults: Option<&Defaults<'_>>) -> Result<ParsedTime, String> {
    let require_defaults =
        || defaults.ok_or("expected a time with a date and a zone, such as 2026-12-21T14:30:00+01:00");
    if let Some(shift_ms) = parse_shift_ms(text) {
        let unix_ms = require_defaults()?.now_ms.saturating_add_signed(shift_ms);
        return to_timestamp(unix_ms).map(ParsedTime::in_utc);
    }

    let fields = TimeFields::parse(text).ok_or(EXPECTED)?;
    let default_zone = || (require_defaults()?.zone)();
    let zone = fields.zone.resolve(&default_zone)?;
    let today = || Ok(zone.to_datetime(to_timestamp(require_defaults()?.now_ms)?).date());
    let time = apply_zone(fields.to_datetime(&today)?, &zone, &fields.zone)?;
    let zone_note =
        fields.zone.is_absent().then(|| format!("{text:?} is {}", time.strftime("%F %T%.f %z %Z")));
    Ok(ParsedTime {
        rfc3339: time.timestamp().display_with_offset(time.offset()).to_string(),
        form: fields.form(),
        zone_note,
        ..ParsedTime::in_utc(time.timestamp())
    })
}

impl ParsedTime {
    fn in_utc(time: Timestamp) -> Self {
        let unix_ms = u64::try_from(time.as_millisecond()).unwrap_or(0);
        Self { unix_ms, rfc3339: time.to_string(), form: TimeForm::Instant, zone_note: None }
    }
}

fn to_timestamp(unix_ms: u64) -> Result<Timestamp, String> {
    let time = i64::try_from(unix_ms).ok().and_then(|unix_ms| Timestamp::from_millisecond(unix_ms).ok());
    time.ok_or_else(|| "the time is after the year 9999".to_owned())
}

/// `@1799095987.5`, or git's `1799095987 +0100`, whose offset only says where the author was.
fn parse_unix_time(text: &str) -> Option<Timestamp> {
    let seconds = match text.split_once(' ') {
        Some((seconds, offset)) if seconds.len() >= 9 && zone::parse_offset(offset).is_some() => {
            seconds.trim_start_matches('@')
        }
        _ => text.strip_prefix('@')?,
    };
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
    let nanoseconds: u32 = format!("{fraction:0<9}").parse().ok().filter(|_| fraction.len() <= 9)?;
    Timestamp::new(whole.parse::<u64>().ok()?.try_into().ok()?, nanoseconds.try_into().ok()?).ok()
}

/// The distance from now of `10 minutes ago`, git's `10.minutes.ago`, systemd's `-10min` and `+1h`, or `in 1h`. Months and years
/// have no fixed length, and are refused.
fn parse_shift_ms(text: &str) -> Option<i64> {
    let text = text.to_ascii_lowercase();
    let signed = if text == "now" {
        return Some(0);
    } else if let Some(age) = text.strip_suffix(" ago") {
        format!("-{}", age.trim_end())
    } else if let Some(age) = text.strip_suffix(".ago") {
        format!("-{}", age.replace('.', " "))
    } else if let Some(delay) = text.strip_prefix("in ") {
        format!("+{}", delay.trim_start())
    } else {
        text
    };
    // Without a unit, jiff would read `-19:00:00` as a span.
    if !signed.starts_with(['+', '-']) || !signed.ends_with(char::is_alphabetic) {
        return None;
    }
    let shift = signed.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    shift.as_millis().try_into().ok()
}
