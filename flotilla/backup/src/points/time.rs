//! The times that `--at` takes.

use crate::error::Error;
use crate::store::point_name::{PointName, parse_time_in_name};
use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};

const EXPECTED: &str = "expected a time such as \"10 minutes ago\", latest, 2026-12-21T14:30:00Z, or the local \"2026-12-21 14:30\" or 14:30";

/// The time to go back to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointTime {
    /// That of the latest point, whatever the clocks say.
    Latest,
    /// Milliseconds since 1970.
    At(u64),
}

/// Parses `10 minutes ago`, `10m ago`, `now` or `latest`, RFC 3339, a time in this machine's zone with or without a date, or the
/// name of a point or a dated backup.
pub fn parse_point_time(text: &str, now_ms: u64) -> Result<PointTime, Error> {
    parse_in_zone(text.trim(), now_ms, &TimeZone::system())
        .map_err(|why| Error::Invalid(format!("{why}: {text:?}")))
}

fn parse_in_zone(text: &str, now_ms: u64, zone: &TimeZone) -> Result<PointTime, &'static str> {
    let lowercase = text.to_ascii_lowercase();
    if ["now", "latest"].contains(&lowercase.as_str()) {
        return Ok(PointTime::Latest);
    }
    if let Some(age) = lowercase.strip_suffix(" ago") {
        return Ok(PointTime::At(now_ms.saturating_sub(parse_age_ms(age.trim()).ok_or(EXPECTED)?)));
    }
    if let Some(name) = PointName::parse(text) {
        return Ok(PointTime::At(name.key.taken_ms()));
    }
    let time = match text.replace(" UTC", "Z").parse::<Timestamp>().ok().or_else(|| parse_time_in_name(text))
    {
        Some(time) => time,
        None => zone
            .to_ambiguous_timestamp(parse_local(text, now_ms, zone).ok_or(EXPECTED)?)
            .unambiguous()
            .map_err(
            |_| "a change of the clocks skips or repeats this local time; add its offset, as in +01:00",
        )?,
    };
    Ok(PointTime::At(u64::try_from(time.as_millisecond()).unwrap_or(0)))
}

fn parse_age_ms(text: &str) -> Option<u64> {
    let duration = text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    u64::try_from(duration.as_millis()).ok()
}

/// A date alone is refused, since it may mean either end of the day. So are offsets and zones, which jiff would ignore here.
fn parse_local(text: &str, now_ms: u64, zone: &TimeZone) -> Option<DateTime> {
    let (_, after_hour) = text.split_once(':')?;
    let is_clock = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || b":.".contains(&byte));
    if !is_clock(text) {
        return text.parse().ok().filter(|_| is_clock(after_hour));
    }
    let today = zone.to_datetime(Timestamp::from_millisecond(i64::try_from(now_ms).ok()?).ok()?).date();
    let time = text.parse::<Time>().or_else(|_| format!("0{text}").parse()).ok()?;
    Some(today.to_datetime(time))
}

/// A point's time as listings show it, which [`parse_point_time`] reads.
pub fn format_point_time(taken_ms: u64) -> String {
    let name = crate::store::point_name::PointName::new(0, taken_ms);
    name.map_or_else(|_| taken_ms.to_string(), |name| name.key.format_time())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-23T04:26:40Z.
    const NOW_MS: u64 = 1_798_000_000_000;

    fn parse(text: &str) -> Result<PointTime, &'static str> {
        parse_in_zone(text, NOW_MS, &TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap())
    }

    /// All spellings of a time agree.
    #[test]
    fn spellings_agree() {
        for text in [
            "10 minutes ago",
            "10m ago",
            "9m60s ago",
            "600 Seconds ago",
            "2026-12-23T04:16:40Z",
            "2026-12-23 04:16:40 UTC",
            "2026-12-22T23:16:40.000-05:00",
            "2026-12-23T04-16-40Z",
            "2026-12-23 05:16:40",
            "5:16:40",
        ] {
            assert_eq!(parse(text), Ok(PointTime::At(NOW_MS - 600_000)), "{text}");
        }
        assert_eq!(parse("2 days ago"), Ok(PointTime::At(NOW_MS - 172_800_000)));
        assert_eq!([parse("now"), parse("Latest")], [Ok(PointTime::Latest); 2]);
    }

    /// A time that could mean two things is refused.
    #[test]
    fn ambiguous_times_are_refused() {
        for text in [
            "",
            "10",
            "10m",
            "10 ago",
            "-5m ago",
            "1 month ago",
            "2026-12-23",
            "2026-10-25 02:30",
            "05:16+03:00",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    proptest::proptest! {
        /// What a listing prints is read back, and no age lies in the future.
        #[test]
        fn listed_times_round_trip(taken_ms in 0..1_u64 << 47, age in "[-0-9 .:dhmsé]{0,12} ago") {
            let name = PointName::new(1, taken_ms).unwrap();
            for text in [name.to_string(), name.key.format_time()] {
                assert_eq!(parse(&text), Ok(PointTime::At(taken_ms)));
            }
            assert!(!matches!(parse(&age), Ok(PointTime::At(ms)) if ms > NOW_MS));
        }
    }
}
