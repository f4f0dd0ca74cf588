//! Parses Prometheus' text format and OpenMetrics, line by line, and writes the former. Of the comments, only types matter to a sample.
//!
//! The writer is for pushed groups, which may have summaries and quoted names. `prometheus-client` can write neither.

use crate::bound::normalize_bound;
use serde::{Deserialize, Serialize};
use service_promql::format_value;
use service_series::{Labels, NAME_LABEL};
use std::borrow::Cow;

/// Bounds the work for one line. The store's own limit is lower.
const LABELS_MAX: usize = 128;

/// The two dialects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpositionFormat {
    /// Timestamps are milliseconds.
    Prometheus,
    /// Timestamps are seconds, and the page ends with `# EOF`.
    OpenMetrics,
}

impl ExpositionFormat {
    /// An unknown type means Prometheus' format.
    pub fn of_content_type(content_type: &str) -> Self {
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

/// What a `# TYPE` line declares.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MetricType {
    /// Only grows, or resets.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Buckets, a sum and a count.
    Histogram,
    /// Quantiles, a sum and a count.
    Summary,
    /// Also the types that only OpenMetrics has.
    #[default]
    Untyped,
}

impl MetricType {
    /// An unknown name means untyped.
    pub fn parse(name: &[u8]) -> Self {
        let declared = [Self::Counter, Self::Gauge, Self::Histogram, Self::Summary];
        declared.into_iter().find(|kind| kind.as_str().as_bytes() == name).unwrap_or_default()
    }

    /// As a `# TYPE` line spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
            Self::Summary => "summary",
            Self::Untyped => "untyped",
        }
    }

    /// The label whose value is a number.
    pub fn bound_label(self) -> Option<&'static str> {
        match self {
            Self::Histogram => Some("le"),
            Self::Summary => Some("quantile"),
            Self::Counter | Self::Gauge | Self::Untyped => None,
        }
    }
}

/// A `# TYPE` or `# HELP` line.
pub struct MetadataLine<'a> {
    /// False for `# HELP`.
    pub is_type: bool,
    /// The name, without quotes.
    pub metric: Cow<'a, str>,
    /// The type, or the help text with its escapes.
    pub text: &'a str,
}

/// A line with a sample.
#[derive(Debug, PartialEq)]
pub struct ExposedSample<'a> {
    /// With the metric's name, sorted, each name once.
    pub labels: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// May be NaN or infinite.
    pub value: f64,
    /// The line's own Unix time.
    pub time_ms: Option<i64>,
    /// The exemplar itself is dropped.
    pub has_exemplar: bool,
    /// From the last `# TYPE` line before it, whichever metric that names, as in Prometheus.
    pub metric_type: MetricType,
}

impl ExposedSample<'_> {
    /// The name and value of each label.
    pub fn label_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.labels.iter().map(|(name, value)| (&**name, &**value))
    }

    /// Spells a histogram's `le` and a summary's `quantile` as Prometheus 3 stores them.
    pub fn normalize_bound(&mut self) {
        if let Some(label) = self.metric_type.bound_label()
            && let Some((_, bound)) = self.labels.iter_mut().rfind(|(name, _)| name == label)
            && let Some(normalized) = normalize_bound(bound)
        {
            *bound = normalized.into();
        }
    }
}

/// A line that is neither a sample nor a comment. It has none of the line's text, because readers of a target's status may have
/// no access to the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedLine {
    number: usize,
    why: &'static str,
}

impl std::fmt::Display for MalformedLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}: {}", self.number, self.why)
    }
}

/// The samples of `page`, in order.
pub fn parse_page(
    page: &[u8],
    format: ExpositionFormat,
) -> impl Iterator<Item = Result<ExposedSample<'_>, MalformedLine>> {
    let mut metric_type = MetricType::Untyped;
    numbered_lines(page).filter_map(move |(line, number)| {
        if let Some(comment) = line.strip_prefix(b"#") {
            if let Some([b' ' | b'\t', declaration @ ..]) = comment.trim_ascii_start().strip_prefix(b"TYPE") {
                metric_type = MetricType::parse(declaration.rsplit(u8::is_ascii_whitespace).next()?);
            }
            return None;
        }
        Some(parse_sample_line(line, number, format).map(|sample| ExposedSample { metric_type, ..sample }))
    })
}

/// Parses one of [`numbered_lines`] that is no comment. The sample has no type.
#[inline]
pub fn parse_sample_line(
    line: &[u8],
    number: usize,
    format: ExpositionFormat,
) -> Result<ExposedSample<'_>, MalformedLine> {
    let line = std::str::from_utf8(line).map_err(|_| "it is not UTF-8");
    line.and_then(|line| parse_line(line, format)).map_err(|why| MalformedLine { number, why })
}

/// `None` for any other comment.
pub fn parse_metadata_line(line: &[u8]) -> Option<MetadataLine<'_>> {
    let comment = std::str::from_utf8(line).ok()?.strip_prefix('#')?.trim_ascii_start();
    let (keyword, rest) =
        comment.split_once([' ', '\t']).filter(|(word, _)| ["TYPE", "HELP"].contains(word))?;
    let mut rest = rest.trim_ascii_start();
    let metric = if take_symbol(&mut rest, '"') {
        take_string(&mut rest).ok()?
    } else {
        take_identifier(&mut rest).into()
    };
    Some(MetadataLine { is_type: keyword == "TYPE", metric, text: rest.trim_ascii_start() })
}

/// The lines that are not empty, each with its number.
pub fn numbered_lines(page: &[u8]) -> impl Iterator<Item = (&[u8], usize)> {
    page.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..).filter(|(line, _)| !line.is_empty())
}

/// Splits each sample's line into the number at its end and the text before that, without checking the text.
pub(crate) fn split_off_values(page: &[u8]) -> impl Iterator<Item = Option<(&[u8], f64)>> {
    numbered_lines(page).filter(|(line, _)| line[0] != b'#').map(|(line, _)| {
        let (series, value) = line.split_at(line.iter().rposition(|byte| *byte == b' ')? + 1);
        Some((series, std::str::from_utf8(value).ok()?.parse().ok()?))
    })
}

/// Appends the line of a sample without a timestamp.
pub fn write_sample_line(out: &mut String, series: &Labels, value: f64) {
    let (name, mut separator) = (series.name().unwrap_or_default(), '{');
    if !is_identifier(name) {
        out.push(std::mem::replace(&mut separator, ','));
    }
    write_name(out, name);
    for (name, value) in series.iter().filter(|(name, _)| *name != NAME_LABEL) {
        out.push(std::mem::replace(&mut separator, ','));
        write_name(out, name);
        out.push('=');
        write_string(out, value);
    }
    out.extend([if separator == ',' { "} " } else { " " }, &format_value(value), "\n"]);
}

/// Appends the name of a metric or label, in quotes if it needs them.
pub fn write_name(out: &mut String, name: &str) {
    if is_identifier(name) { out.push_str(name) } else { write_string(out, name) }
}

fn write_string(out: &mut String, text: &str) {
    out.extend(["\"", &text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"), "\""]);
}

fn is_identifier(mut text: &str) -> bool {
    !take_identifier(&mut text).is_empty() && text.is_empty()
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
    Ok(ExposedSample {
        labels,
        value,
        time_ms,
        has_exemplar: exemplar.is_some(),
        metric_type: MetricType::Untyped,
    })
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
mod tests;
