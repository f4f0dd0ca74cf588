//! Parses a line of the plaintext protocol: `path[;tag=value]… value [seconds]`.

use service_series::intake::DropReason;
use service_series::{NAME_LABEL, Sample};

const MALFORMED: DropReason = "malformed";

/// Parses `line`, and replaces the contents of `labels` by its path and tags. It allocates only to grow `labels`.
///
/// # Errors
/// `malformed`, or `nan`: that is how Graphite's senders say that they have no value, so it must leave a gap.
pub(crate) fn parse_line<'a>(
    line: &'a str,
    now_ms: i64,
    labels: &mut Vec<(&'a str, &'a str)>,
) -> Result<Sample, DropReason> {
    let (series, rest) = split_field(line);
    let (value, rest) = split_field(rest);
    let value: f64 = value.parse().map_err(|_| MALFORMED)?;
    let time_ms = parse_time_ms(rest, now_ms).ok_or(MALFORMED)?;
    parse_series(series, labels).ok_or(MALFORMED)?;
    if value.is_nan() { Err("nan") } else { Ok(Sample { time_ms, value }) }
}

fn split_field(text: &str) -> (&str, &str) {
    let end = memchr::memchr2(b' ', b'\t', text.as_bytes()).unwrap_or(text.len());
    (&text[..end], text[end..].trim_ascii_start())
}

fn parse_time_ms(seconds: &str, now_ms: i64) -> Option<i64> {
    if matches!(seconds, "" | "-1" | "N") {
        return Some(now_ms);
    }
    if let Ok(seconds) = seconds.parse::<u32>() {
        return Some(i64::from(seconds) * 1_000);
    }
    // The cast saturates, and the store refuses a time that is out of range.
    let seconds = seconds.parse::<f64>().ok().filter(|seconds| seconds.is_finite())?;
    Some((seconds * 1_000.0).round() as i64)
}

fn parse_series<'a>(series: &'a str, labels: &mut Vec<(&'a str, &'a str)>) -> Option<()> {
    let path_end = memchr::memchr(b';', series.as_bytes()).unwrap_or(series.len());
    let (path, tags) = series.split_at(path_end);
    labels.clear();
    labels.push((NAME_LABEL, path));
    for tag in tags.split(';').skip(1) {
        let (name, value) = tag.split_once('=')?;
        if name.is_empty() || value.is_empty() || name == NAME_LABEL {
            return None;
        }
        labels.push((name, value));
    }
    (!path.is_empty()).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use service_segments::SenderCounters;
    use service_series::intake::LineBlock;

    const NOW_MS: i64 = 1_800_000_000_123;

    /// Each line of `bytes` as `labels value time`, or as the reason for dropping it.
    fn parse_all(bytes: &[u8]) -> Vec<String> {
        let (mut results, mut labels) = (Vec::new(), Vec::new());
        LineBlock { sender: "web1", bytes }.parse_lines(&SenderCounters::new("samples"), |line| {
            results.push(parse_line(line, NOW_MS, &mut labels).map_or_else(str::to_owned, |sample| {
                let tags = labels[1..].iter().map(|(name, value)| format!(" {name}:{value}"));
                format!("{}{} {} {}", labels[0].1, tags.collect::<String>(), sample.value, sample.time_ms)
            }));
            Ok(())
        });
        results
    }

    /// Recorded from graphyte 1.7.1.
    #[test]
    fn graphyte_is_understood() {
        let recorded =
            b"shop.orders 42 1798313409\nshop.load;dc=a;host=web1 0.25 1798313409\nshop.x nan 1798313409\n";
        let expected = ["shop.orders 42 1798313409000", "shop.load dc:a host:web1 0.25 1798313409000", "nan"];
        assert_eq!(parse_all(recorded), expected);
    }

    /// Recorded from write_graphite of collectd 5.12, without and with `UseTags`.
    #[test]
    fn collectd_is_understood() {
        let recorded = b"web1.load.load.shortterm 3.06201171875 1798313410\r\n\
            load.load.midterm;host=web1;plugin=load;type=load;ds_name=midterm 2.95166015625 1798313410\r\n";
        let expected = [
            "web1.load.load.shortterm 3.06201171875 1798313410000",
            "load.load.midterm host:web1 plugin:load type:load ds_name:midterm 2.95166015625 1798313410000",
        ];
        assert_eq!(parse_all(recorded), expected);
    }

    /// A time may have a fraction, and three spellings mean the time of arrival.
    #[test]
    fn times_are_optional() {
        assert_eq!(parse_all(b"a 1\na 1 -1\na\t1  N"), ["a 1 1800000000123"; 3]);
        assert_eq!(
            parse_all(b"a -1e3 1700000000.257\na inf 1.7e9"),
            ["a -1000 1700000000257", "a inf 1700000000000"]
        );
    }

    /// No part of a line is ignored.
    #[test]
    fn bad_lines_are_malformed() {
        for line in
            ["a", "a b", "a 1 x", "a 1 2 3", "a 1 nan", ";k=v 1", "a; 1", "a;k 1", "a;k= 1", "a;__name__=b 1"]
        {
            assert_eq!(parse_all(line.as_bytes()), ["malformed"], "{line}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        /// No input panics, and an accepted line has a name and a number.
        #[test]
        fn any_line_is_parsed_or_dropped(line in "([aé;= \t.N-]|[0-9]{1,20}|e|nan|inf|\\PC){0,12}") {
            let mut labels = Vec::new();
            if let Ok(sample) = parse_line(&line, NOW_MS, &mut labels) {
                prop_assert!(!sample.value.is_nan() && !labels[0].1.is_empty());
            }
        }
    }
}
