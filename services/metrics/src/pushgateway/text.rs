//! A push in the text format. Unlike an import, it is used whole or not at all.

use super::families::PushedFamilies;
use service_metrics_scrape::{
    DecodeError, ExpositionFormat, MetricType, numbered_lines, parse_metadata_line, parse_sample_line,
};
use service_series::NAME_LABEL;

pub(crate) fn decode_text(page: &[u8], families: &mut PushedFamilies<'_>) -> Result<(), DecodeError> {
    for (line, number) in numbered_lines(page) {
        match parse_metadata_line(line) {
            Some(line) if line.is_type => {
                families.set_type(&line.metric, MetricType::parse(line.text.as_bytes()))?
            }
            Some(line) => families.set_help(&line.metric, unescape_help(line.text))?,
            None if line.starts_with(b"#") => {}
            None => add_line(line, number, families)?,
        }
    }
    Ok(())
}

fn add_line(line: &[u8], number: usize, families: &mut PushedFamilies<'_>) -> Result<(), DecodeError> {
    let parsed = parse_sample_line(line, number, ExpositionFormat::Prometheus);
    let mut sample = parsed.map_err(|line| DecodeError::Malformed(line.to_string()))?;
    let name = sample.label_pairs().find(|(name, _)| *name == NAME_LABEL).map_or("", |(_, name)| name);
    let family = family_of(name, families).to_owned();
    sample.metric_type = families.type_of(&family).unwrap_or_default();
    sample.normalize_bound();
    if sample.time_ms.is_some() {
        families.note_timestamp(&family);
    }
    families.add_sample(&family, sample.label_pairs(), sample.value)
}

/// The histogram or summary that a sample of this name is a part of, or else that name.
fn family_of<'a>(name: &'a str, families: &PushedFamilies<'_>) -> &'a str {
    let (stem, suffix) = name.rsplit_once('_').unwrap_or_default();
    match (families.type_of(name), families.type_of(stem), suffix) {
        (None, Some(MetricType::Histogram), "bucket" | "sum" | "count")
        | (None, Some(MetricType::Summary), "sum" | "count") => stem,
        _ => name,
    }
}

fn unescape_help(text: &str) -> String {
    Vec::from_iter(text.split(r"\\").map(|part| part.replace(r"\n", "\n"))).join("\\")
}
