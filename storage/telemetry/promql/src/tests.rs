//! Runs queries over series in memory. `tests/clients/promql.py` compares the whole service with a running Prometheus.

mod evaluation;
mod patterns;
mod prometheus_suite;
mod rollups;
mod syntax;

use crate::evaluator::Matrix;
use crate::source::SeriesSource;
use crate::{Query, QueryError, QueryResult, WithWarnings};
use service_host::{MemoryClass, RequestMemory};
use service_series::{Labels, MemoryMeter, Sample, Series};
use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};

/// Its clock stands still while a query is evaluated, so that a busy machine causes no timeout.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().start_paused(true).build().unwrap());

/// Stands in for the store.
struct TestStore(Vec<Series>);

impl TestStore {
    /// Reads lines such as `name{a="b"} 1 2+3x4 _x2 stale`, with a value every 10 s from time 0.
    fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let parse_line = |line: &str| {
            let (selector, words) = line.split_at(line.rfind('}').unwrap() + 1);
            let selector = Query::parse(selector).unwrap();
            let pairs =
                selector.as_selector().unwrap().iter().map(|matcher| (matcher.name(), matcher.value()));
            let values = words.split_whitespace().flat_map(expand_values).zip(0..);
            let samples =
                values.filter_map(|(value, index)| Some(Sample { time_ms: index * 10_000, value: value? }));
            Series { labels: Labels::from_pairs(pairs), samples: samples.collect(), rollups: Vec::new() }
        };
        Self(lines.into_iter().map(parse_line).collect())
    }

    fn source(&self) -> SeriesSource<'static> {
        let account = RequestMemory::with_capacity(64 << 20).account("test", MemoryClass::Read);
        SeriesSource::in_memory(self.0.clone(), &MemoryMeter::new(&account))
    }

    fn instant_with_warnings(
        &self,
        text: &str,
        time_ms: i64,
    ) -> Result<WithWarnings<QueryResult>, QueryError> {
        RUNTIME.block_on(Query::parse(text)?.run_instant(&self.source(), time_ms))
    }

    fn range_with_warnings(
        &self,
        text: &str,
        [start_ms, end_ms, step_ms]: [i64; 3],
    ) -> Result<WithWarnings<Matrix>, QueryError> {
        RUNTIME.block_on(Query::parse(text)?.run_range(&self.source(), start_ms, end_ms, step_ms))
    }

    fn instant(&self, text: &str, time_ms: i64) -> Result<QueryResult, QueryError> {
        Ok(self.instant_with_warnings(text, time_ms)?.value)
    }

    fn range(&self, text: &str, start_ms: i64, end_ms: i64, step_ms: i64) -> Result<Matrix, QueryError> {
        Ok(self.range_with_warnings(text, [start_ms, end_ms, step_ms])?.value)
    }

    /// The labels and values of a vector or a scalar, in the result's order.
    fn rows(&self, text: &str, time_ms: i64) -> Vec<(String, f64)> {
        match self.instant(text, time_ms) {
            Ok(QueryResult::Scalar(value)) => vec![("{}".to_owned(), value)],
            Ok(QueryResult::Vector(rows)) => {
                rows.iter().map(|(labels, value)| (labels.to_string(), *value)).collect()
            }
            other => panic!("{text}: {other:?}"),
        }
    }
}

/// The values of a word in promtool's notation; `None` for a time without one.
fn expand_values(word: &str) -> Vec<Option<f64>> {
    let number = |text: &str| text.parse::<f64>().unwrap_or_else(|_| panic!("{word}"));
    match word.split_once('x') {
        None if word == "_" => vec![None],
        None if word == "stale" => vec![Some(Sample::stale(0).value)],
        None => vec![Some(number(word))],
        Some(("_", count)) => vec![None; count.parse().unwrap()],
        Some((progression, count)) => {
            let is_sign = |at: &usize| {
                progression[*at..].starts_with(['+', '-']) && !progression[..*at].ends_with(['e', 'E'])
            };
            let split = (1..progression.len()).find(is_sign).map(|at| progression.split_at(at));
            let (first, increment) = split.unwrap_or((progression, "0"));
            let values = std::iter::successors(Some(number(first)), |value| Some(value + number(increment)));
            values.take(count.parse::<usize>().unwrap() + 1).map(Some).collect()
        }
    }
}

fn is_close(a: f64, b: f64) -> bool {
    a == b || (a.is_nan() && b.is_nan()) || (a - b).abs() < 1e-10 * a.abs().max(b.abs()).max(1e-3)
}

#[track_caller]
fn assert_rows(
    context: &str,
    actual: &[(String, f64)],
    expected: &[(impl AsRef<str> + std::fmt::Debug, f64)],
) {
    let is_same = actual.iter().zip(expected).all(|(a, b)| a.0 == b.0.as_ref() && is_close(a.1, b.1));
    assert!(is_same && actual.len() == expected.len(), "{context}: got {actual:?}, expected {expected:?}");
}
