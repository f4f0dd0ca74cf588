//! Parses Prometheus' text format and OpenMetrics, line by line. Comments, which include types and help texts, are skipped.

use service_series::NAME_LABEL;
use std::borrow::Cow;

/// Bounds the work for one line. The store's own limit is lower.
const LABELS_MAX: usize = 128;

/// The two dialects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpositionFormat {
    /// Timestamps are milliseconds.
    Prometheus,
    /// Timestamps are seconds, and the page ends with `# EOF`.
    OpenMetrics,
}

impl ExpositionFormat {
    pub(crate) fn of_content_type(content_type: &str) -> Self {
        match content_type.to_ascii_lowercase().starts_with("application/openmetrics-text") {
            true => Self::OpenMetrics,
            false => Self::Prometheus,
        }
    }

    /// Whether `page` ends as a whole page does.
    pub(crate) fn is_complete(self, page: &[u8]) -> bool {
        match self {
            Self::Prometheus => page.is_empty() || page.ends_with(b"\n"),
            Self::OpenMetrics => page.trim_ascii_end().ends_with(b"# EOF"),
        }
    }
}

/// A line with a sample.
#[derive(Debug, PartialEq)]
pub(crate) struct ExposedSample<'a> {
    /// With the metric's name, sorted, each name once.
    pub(crate) labels: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    pub(crate) value: f64,
    pub(crate) time_ms: Option<i64>,
    pub(crate) has_exemplar: bool,
}

impl ExposedSample<'_> {
    pub(crate) fn label_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.labels.iter().map(|(name, value)| (&**name, &**value))
    }
}

/// A line that is neither a sample nor a comment. It has none of the line's text, because readers of a target's status may have
/// no access to the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MalformedLine {
    number: usize,
    why: &'static str,
}

impl std::fmt::Display for MalformedLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}: {}", self.number, self.why)
    }
}

/// The samples of `page`, in order.
pub(crate) fn parse_page(
    page: &[u8],
    format: ExpositionFormat,
) -> impl Iterator<Item = Result<ExposedSample<'_>, MalformedLine>> {
    sample_lines(page).map(move |(line, number)| {
        let line = std::str::from_utf8(line).map_err(|_| "it is not UTF-8");
        line.and_then(|line| parse_line(line, format)).map_err(|why| MalformedLine { number, why })
    })
}

/// Splits each sample's line into the number at its end and the text before that, without checking the text.
pub(crate) fn split_off_values(page: &[u8]) -> impl Iterator<Item = Option<(&[u8], f64)>> {
    sample_lines(page).map(|(line, _)| {
        let (series, value) = line.split_at(line.iter().rposition(|byte| *byte == b' ')? + 1);
        Some((series, std::str::from_utf8(value).ok()?.parse().ok()?))
    })
}

/// The lines that are neither empty nor comments, each with its number.
fn sample_lines(page: &[u8]) -> impl Iterator<Item = (&[u8], usize)> {
    let lines = page.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..);
    lines.filter(|(line, _)| line.first().is_some_and(|first| *first != b'#'))
}

fn parse_line(mut rest: &str, format: ExpositionFormat) -> Result<ExposedSample<'_>, &'static str> {
    let mut labels = Vec::new();
    let name = take_identifier(&mut rest);
    if !name.is_empty() {
        labels.push((NAME_LABEL.into(), name.into()));
    }
    if take_symbol(&mut rest, '{') {
        take_labels(&mut rest, &mut labels)?;
    } else if !rest.starts_with([' ', '\t']) {
        return Err("expected a metric name and a value");
    }
    labels.sort_unstable();
    if labels.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return Err("a label occurs twice");
    }
    if !labels.iter().any(|(name, value)| name == NAME_LABEL && !value.is_empty()) {
        return Err("expected a metric name");
    }
    let (numbers, exemplar) =
        rest.split_once('#').map_or((rest, None), |(before, after)| (before, Some(after)));
    let mut numbers = numbers.split_ascii_whitespace();
    let value =
        numbers.next().and_then(|value| value.parse().ok()).ok_or("expected a number as the value")?;
    let time_ms =
        numbers.next().map(|time| parse_time_ms(time, format).ok_or("expected a timestamp")).transpose()?;
    if numbers.next().is_some() || exemplar.is_some_and(|exemplar| !exemplar.trim_start().starts_with('{')) {
        return Err("unexpected text after the value");
    }
    Ok(ExposedSample { labels, value, time_ms, has_exemplar: exemplar.is_some() })
}

fn parse_time_ms(text: &str, format: ExpositionFormat) -> Option<i64> {
    match format {
        ExpositionFormat::Prometheus => text.parse().ok(),
        ExpositionFormat::OpenMetrics => {
            let seconds = text.parse::<f64>().ok().filter(|seconds| seconds.is_finite())?;
            Some((seconds * 1_000.0).round() as i64)
        }
    }
}

/// Takes the labels up to the closing brace. A quoted string without a value is the metric's name.
fn take_labels<'a>(
    rest: &mut &'a str,
    labels: &mut Vec<(Cow<'a, str>, Cow<'a, str>)>,
) -> Result<(), &'static str> {
    while !take_symbol(rest, '}') {
        if labels.len() >= LABELS_MAX {
            return Err("too many labels");
        }
        let is_quoted = take_symbol(rest, '"');
        *rest = if is_quoted { rest } else { rest.trim_ascii_start() };
        let name = if is_quoted { take_string(rest)? } else { take_identifier(rest).into() };
        if name.is_empty() {
            return Err("expected a label name");
        }
        match take_symbol(rest, '=') {
            true if take_symbol(rest, '"') => labels.push((name, take_string(rest)?)),
            false if is_quoted => labels.push((NAME_LABEL.into(), name)),
            _ => return Err("expected a quoted label value"),
        }
        if !take_symbol(rest, ',') && !rest.trim_ascii_start().starts_with('}') {
            return Err("expected a comma or a closing brace");
        }
    }
    Ok(())
}

/// Takes `symbol` and the white space before it, or nothing.
fn take_symbol(rest: &mut &str, symbol: char) -> bool {
    rest.trim_ascii_start().strip_prefix(symbol).map(|after| *rest = after).is_some()
}

fn take_identifier<'a>(rest: &mut &'a str) -> &'a str {
    let length = match rest.starts_with(|first: char| first.is_ascii_digit()) {
        true => 0,
        false => rest.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || b"_:".contains(byte)).count(),
    };
    let identifier;
    (identifier, *rest) = rest.split_at(length);
    identifier
}

/// Takes a string and its closing quote. An unknown escape stays as it is, as in Prometheus.
fn take_string<'a>(rest: &mut &'a str) -> Result<Cow<'a, str>, &'static str> {
    let mut unescaped = String::new();
    loop {
        let (plain, after) = rest.split_at(rest.find(['"', '\\']).ok_or("a string has no closing quote")?);
        if let Some(after) = after.strip_prefix('"') {
            *rest = after;
            return Ok(if unescaped.is_empty() { plain.into() } else { (unescaped + plain).into() });
        }
        let (letter, length) = match after.as_bytes().get(1) {
            Some(b'n') => ('\n', 2),
            Some(b'"') => ('"', 2),
            Some(b'\\') => ('\\', 2),
            _ => ('\\', 1),
        };
        unescaped.push_str(plain);
        unescaped.push(letter);
        *rest = &after[length..];
    }
}

#[cfg(test)]
mod tests {
    use super::ExpositionFormat::{OpenMetrics, Prometheus};
    use super::*;
    use proptest::prelude::*;
    use service_series::Labels;

    fn parse(page: &str, format: ExpositionFormat) -> Vec<String> {
        let describe = |sample: ExposedSample<'_>| {
            let time = sample.time_ms.map(|time_ms| format!(" @{time_ms}")).unwrap_or_default();
            let exemplar = if sample.has_exemplar { " exemplar" } else { "" };
            format!("{} {}{time}{exemplar}", Labels::from_pairs(sample.label_pairs()), sample.value)
        };
        parse_page(page.as_bytes(), format)
            .map(|line| line.map_or_else(|bad| bad.to_string(), describe))
            .collect()
    }

    /// Recorded from the Python package prometheus_client 0.27.0.
    #[test]
    fn the_text_format_is_understood() {
        let recorded = r#"# HELP orders_total Orders.
# TYPE orders_total counter
orders_total{path="C:\\a \"b\"\nc"} 3.0
# HELP wait_seconds Wait.
# TYPE wait_seconds histogram
wait_seconds_bucket{le="0.5"} 1.0
wait_seconds_bucket{le="+Inf"} 1.0
wait_seconds_created 1.7983134123736846e+09
heat_celsius NaN
"#;
        let expected = [
            r#"orders_total{path="C:\\a \"b\"\nc"} 3"#,
            r#"wait_seconds_bucket{le="0.5"} 1"#,
            r#"wait_seconds_bucket{le="+Inf"} 1"#,
            "wait_seconds_created 1798313412.3736846",
            "heat_celsius NaN",
        ];
        assert_eq!(parse(recorded, Prometheus), expected);
        assert!(Prometheus.is_complete(recorded.as_bytes()) && !OpenMetrics.is_complete(recorded.as_bytes()));
    }

    /// Recorded from the same, with an exemplar and a name that needs quotes.
    #[test]
    fn openmetrics_is_understood() {
        let recorded = r#"# TYPE orders counter
orders_total{path="C:\\a \"b\"\nc"} 3.0 # {trace_id="a1"} 3.0 1798313412.373645
# HELP "heat.celsius" Heat.
# TYPE "heat.celsius" gauge
{"heat.celsius"} NaN
# EOF
"#;
        let expected = [r#"orders_total{path="C:\\a \"b\"\nc"} 3 exemplar"#, "heat.celsius NaN"];
        assert_eq!(parse(recorded, OpenMetrics), expected);
        assert!(OpenMetrics.is_complete(recorded.as_bytes()));
    }

    /// The dialects differ in the unit of time. White space and a trailing comma are allowed.
    #[test]
    fn timestamps_and_spacing() {
        assert_eq!(
            parse("a { b = \"#\" , \"c.d\"=\"\\d\", }\t-Inf 1500\r\n", Prometheus),
            [r##"a{b="#", c.d="\\d"} -inf @1500"##]
        );
        assert_eq!(parse("a 1 1.5", OpenMetrics), ["a 1 @1500"]);
    }

    /// A bad line is reported by its number.
    #[test]
    fn bad_lines_are_reported() {
        let lines =
            ["<html>", "a", "a.b 1", "1a 1", "a x", "a 1 2 3", "a 1 1.5", "a 1 # x", "{b=\"c\"} 1", "a{b} 1"];
        let labels =
            ["a{b=c} 1", "a{b=\"c} 1", "a{b=\"c\" d=\"e\"} 1", "a{b=\"c\",b=\"d\"} 1", "a{\"b\"} 1", "a{"];
        for line in lines.into_iter().chain(labels) {
            let results = parse(&format!("ok 1\n{line}\nok 2"), Prometheus);
            assert!(results[1].starts_with("line 2: ") && results[2] == "ok 2", "{line}: {results:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        /// No input panics.
        #[test]
        fn any_page_is_parsed_or_reported(page in r#"a?\{?([ab1é{}=,"\\# \n]|b="|\PC){0,16}"#) {
            parse(&page, OpenMetrics);
        }

        /// Every label value survives escaping.
        #[test]
        fn label_values_are_unescaped(value in r#"[an"\\\n}é ]{0,8}"#) {
            let escaped = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            let page = format!("a{{b=\"{escaped}\"}} 1");
            let sample = parse_page(page.as_bytes(), Prometheus).next().unwrap().unwrap();
            prop_assert_eq!(&sample.labels[1].1, &value);
        }
    }
}
