//! A push as Go's client sends it: messages `io.prometheus.client.MetricFamily`, each after its length.
//!
//! ```text
//!   MetricFamily { 1: name, 2: help, 3: type, 4: Metric* }          LabelPair { 1: name, 2: value }
//!   Metric { 1: LabelPair*, 2: gauge, 3: counter, 4: Summary, 5: untyped, 6: timestamp, 7: Histogram }
//!   gauge, counter, untyped { 1: value, 2: exemplar }               Summary { 1: count, 2: sum, 3: { 1: quantile, 2: value }* }
//!   Histogram { 1: count, 2: sum, 3: Bucket*, 4: count as double, 5 to 14: a native histogram }
//!   Bucket { 1: cumulative count, 2: bound, 3: exemplar, 4: count as double }
//! ```

use super::families::PushedFamilies;
use protobuf_wire::{Message, WireError, take_delimited};
use service_metrics_scrape::{DecodeError, MetricType, format_bound};
use service_series::NAME_LABEL;

/// Bounds the work for one metric. The store's own limit is lower.
const LABELS_MAX: usize = 128;

/// Separates what is wrong with the bytes from what is wrong with the metrics.
enum PushError {
    Wire,
    Metrics(DecodeError),
}

impl From<WireError> for PushError {
    fn from(_: WireError) -> Self {
        Self::Wire
    }
}

impl From<DecodeError> for PushError {
    fn from(error: DecodeError) -> Self {
        Self::Metrics(error)
    }
}

pub(crate) fn decode_delimited(
    mut body: &[u8],
    families: &mut PushedFamilies<'_>,
) -> Result<(), DecodeError> {
    while !body.is_empty() {
        match take_delimited(&mut body).ok_or(PushError::Wire).and_then(|family| add_family(family, families))
        {
            Ok(()) => {}
            Err(PushError::Metrics(error)) => return Err(error),
            Err(PushError::Wire) => {
                return Err(DecodeError::Malformed(
                    "the body is not a list of delimited MetricFamily messages".to_owned(),
                ));
            }
        }
    }
    Ok(())
}

fn add_family(family: &[u8], families: &mut PushedFamilies<'_>) -> Result<(), PushError> {
    let family = Message::<5>::read(family)?;
    let name = read_name(family.bytes(1)?)?;
    let (metric_type, value_field) = match family.varint(3)? {
        0 => (MetricType::Counter, 3),
        1 => (MetricType::Gauge, 2),
        2 => (MetricType::Summary, 4),
        3 => (MetricType::Untyped, 5),
        4 | 5 => (MetricType::Histogram, 7),
        _ => return Err(PushError::Wire),
    };
    families.set_type(name, metric_type)?;
    families.set_help(name, read_text(family.bytes(2)?)?.to_owned())?;
    for metric in family.messages::<8>(4) {
        let metric = metric?;
        if metric.get(value_field).is_none() {
            return Err(DecodeError::Malformed(format!(
                "a metric of {name:.100} is no {}",
                metric_type.as_str()
            ))
            .into());
        }
        if metric.get(6).is_some() {
            families.note_timestamp(name);
        }
        add_metric((name, metric_type), &read_labels(&metric)?, &metric.message(value_field)?, families)?;
    }
    Ok(())
}

fn add_metric(
    (family, metric_type): (&str, MetricType),
    labels: &[(&str, &str)],
    value: &Message<'_, 15>,
    families: &mut PushedFamilies<'_>,
) -> Result<(), PushError> {
    let add = |families: &mut PushedFamilies<'_>, suffix: &str, bound: Option<f64>, value: f64| {
        let (name, bound) = (format!("{family}{suffix}"), bound.map(format_bound));
        let own =
            metric_type.bound_label().zip(bound.as_deref()).into_iter().chain([(NAME_LABEL, name.as_str())]);
        families.add_sample(family, labels.iter().copied().chain(own), value)
    };
    let count = match metric_type {
        MetricType::Counter | MetricType::Gauge | MetricType::Untyped => {
            return Ok(add(families, "", None, value.double(1)?)?);
        }
        MetricType::Summary => {
            for quantile in value.messages::<3>(3) {
                let quantile = quantile?;
                add(families, "", Some(quantile.double(1)?), quantile.double(2)?)?;
            }
            value.varint(1)? as f64
        }
        MetricType::Histogram => {
            for bucket in value.messages::<5>(3) {
                let bucket = bucket?;
                add(families, "_bucket", Some(bucket.double(2)?), read_count(&bucket)?)?;
            }
            families.count_native_histograms((value.get(9).is_some() || value.get(12).is_some()).into());
            read_count(value)?
        }
    };
    add(families, "_sum", None, value.double(2)?)?;
    Ok(add(families, "_count", None, count)?)
}

/// That of a histogram or of a bucket.
fn read_count<const N: usize>(message: &Message<'_, N>) -> Result<f64, WireError> {
    Ok(if message.double(4)? > 0.0 { message.double(4)? } else { message.varint(1)? as f64 })
}

fn read_labels<'a>(metric: &Message<'a, 8>) -> Result<Vec<(&'a str, &'a str)>, PushError> {
    let mut labels: Vec<(&str, &str)> = Vec::new();
    for pair in metric.messages::<3>(1) {
        let pair = pair?;
        let name = read_name(pair.bytes(1)?)?;
        if labels.len() >= LABELS_MAX || labels.iter().any(|(known, _)| *known == name) {
            return Err(
                DecodeError::Malformed("a metric has too many labels, or one twice".to_owned()).into()
            );
        }
        labels.push((name, read_text(pair.bytes(2)?)?));
    }
    Ok(labels)
}

fn read_name(bytes: &[u8]) -> Result<&str, DecodeError> {
    if bytes.is_empty() {
        Err(DecodeError::Malformed("a metric or label has no name".to_owned()))
    } else {
        read_text(bytes)
    }
}

fn read_text(bytes: &[u8]) -> Result<&str, DecodeError> {
    str::from_utf8(bytes)
        .map_err(|_| DecodeError::Malformed("a name, label or help text is not UTF-8".to_owned()))
}
