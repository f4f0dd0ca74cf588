//! Prometheus' durations, such as `1h30m`.

pub(crate) const MINUTE_MS: i64 = 60_000;
pub(crate) const HOUR_MS: i64 = 60 * MINUTE_MS;
pub(crate) const DAY_MS: i64 = 24 * HOUR_MS;

/// About 292 years, as in Prometheus. Sums of a query's durations therefore cannot overflow.
pub(crate) const DURATION_MS_MAX: i64 = i64::MAX / 1_000_000;

const UNITS: [(&str, i64); 7] = [
    ("y", 365 * DAY_MS),
    ("w", 7 * DAY_MS),
    ("d", DAY_MS),
    ("h", HOUR_MS),
    ("m", MINUTE_MS),
    ("s", 1000),
    ("ms", 1),
];

/// What `step()` and `range()` stand for in a duration. Both are zero in an instant query.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueryDurations {
    pub(crate) step_ms: i64,
    pub(crate) range_ms: i64,
}

/// Parses a duration such as `1h30m`, with units in descending order, or a number of seconds such as `0.5`.
pub fn parse_duration_ms(text: &str) -> Option<i64> {
    text.parse().map_or_else(|_| parse_with_units(text), seconds_to_ms)
}

/// `None` unless `seconds` is between zero and the longest duration.
pub(crate) fn seconds_to_ms(seconds: f64) -> Option<i64> {
    let ms = (seconds * 1000.0).round();
    (0.0..=DURATION_MS_MAX as f64).contains(&ms).then_some(ms as i64)
}

pub(crate) fn ms_to_seconds(ms: i64) -> f64 {
    ms as f64 / 1000.0
}

pub(crate) fn parse_with_units(mut text: &str) -> Option<i64> {
    let (mut units, mut total_ms) = (UNITS.iter(), 0_i64);
    loop {
        let (count, rest) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit())?);
        let (unit, rest) =
            rest.split_at(rest.find(|letter: char| letter.is_ascii_digit()).unwrap_or(rest.len()));
        let (_, unit_ms) = units.find(|(name, _)| *name == unit)?;
        total_ms = total_ms.checked_add(count.parse::<i64>().ok()?.checked_mul(*unit_ms)?)?;
        if rest.is_empty() {
            return (total_ms <= DURATION_MS_MAX).then_some(total_ms);
        }
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A duration is a number of seconds, or has each unit at most once and in descending order.
    #[test]
    fn durations_are_parsed() {
        for (text, ms) in
            [("15", 15_000), ("0.25", 250), ("1h30m", 5_400_000), ("1s5ms", 1005), ("2w", 1_209_600_000)]
        {
            assert_eq!(parse_duration_ms(text), Some(ms), "{text}");
        }
        for text in
            ["", "m", "-1", "NaN", "1e99", "1m1h", "1m1m", "1.5h", "1h5", "5M", "300y", "99999999999999999y"]
        {
            assert_eq!(parse_duration_ms(text), None, "{text}");
        }
    }
}
