//! The times that `--at` takes.

use crate::error::{Error, Result};
use crate::observer::Observer;
use crate::store::point_name::{PointName, parse_time_in_name};
use common::time::{TimeForm, parse_local_time};

/// The time to go back to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointTime {
    /// That of the latest point, whatever the clocks say.
    Latest,
    /// Milliseconds since 1970.
    At(u64),
}

/// Parses `now` or `latest`, the name of a point or a dated backup, or a [time](common::time). It tells `observer` the zone
/// that it has assumed.
pub fn parse_point_time(text: &str, now_ms: u64, observer: &dyn Observer) -> Result<PointTime> {
    let text = text.trim();
    if ["now", "latest"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(PointTime::Latest);
    }
    if let Some(name) = PointName::parse(text) {
        return Ok(PointTime::At(name.key.taken_ms()));
    }
    if let Some(time) = parse_time_in_name(text) {
        return Ok(PointTime::At(u64::try_from(time.as_millisecond()).unwrap_or(0)));
    }
    let time = parse_local_time(text, now_ms).map_err(Error::Invalid)?;
    if time.form == TimeForm::Date {
        return Err(Error::Invalid(format!("a date may mean either end of that day; add a time: {text:?}")));
    }
    if let Some(note) = time.zone_note {
        observer.note(&format!("{note}\n"));
    }
    Ok(PointTime::At(time.unix_ms))
}

/// A point's time as listings show it, which [`parse_point_time`] reads.
pub fn format_point_time(taken_ms: u64) -> String {
    let name = crate::store::point_name::PointName::new(0, taken_ms);
    name.map_or_else(|_| taken_ms.to_string(), |name| name.key.format_time())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observer::Silent;

    /// 2026-12-23T04:26:40Z.
    const NOW_MS: u64 = 1_798_000_000_000;

    fn parse(text: &str) -> Option<PointTime> {
        parse_point_time(text, NOW_MS, &Silent).ok()
    }

    /// A dated backup's name is a time too. A date alone is none, since it may mean either end of the day.
    #[test]
    fn points_are_named_by_their_times() {
        for text in ["10 minutes ago", "2026-12-23 05:16:40 +0100", "2026-12-23T04-16-40Z"] {
            assert_eq!(parse(text), Some(PointTime::At(NOW_MS - 600_000)), "{text}");
        }
        assert_eq!([parse("now"), parse("Latest")], [Some(PointTime::Latest); 2]);
        assert_eq!([parse("2026-12-23"), parse("yesterday"), parse("10m")], [None; 3]);
    }

    proptest::proptest! {
        /// What a listing prints is read back, and no age lies in the future.
        #[test]
        fn listed_times_round_trip(taken_ms in 0..1_u64 << 47, age in "[-0-9 .:dhmsé]{0,12} ago") {
            let name = PointName::new(1, taken_ms).unwrap();
            for text in [name.to_string(), name.key.format_time()] {
                assert_eq!(parse(&text), Some(PointTime::At(taken_ms)));
            }
            assert!(!matches!(parse(&age), Some(PointTime::At(ms)) if ms > NOW_MS));
        }
    }
}
