//! Runs queries over series in memory. `tests/clients/promql.py` compares the whole service with a running Prometheus.

mod evaluation;
mod patterns;
mod rollups;
mod syntax;

use crate::budget::CancelGuard;
use crate::evaluator::{Evaluator, FetchedRows, Matrix};
use crate::expression::Expression;
use crate::fetch::plan_reads;
use crate::grid::StepGrid;
use crate::parser::parse;
use crate::query::{evaluate_instant, evaluate_range, range_grid};
use crate::{QueryError, QueryResult};
use service_host::{MemoryClass, RequestMemory};
use service_series::{Labels, MemoryMeter, Sample, Selection, Series};
use std::sync::Arc;

/// Stands in for the store.
struct TestStore(Vec<Series>);

impl TestStore {
    /// Reads lines such as `name{a="b"} 1 2+3x4 _x2 stale`, with a value every 10 s from time 0.
    fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let parse_line = |line: &str| {
            let (selector, words) = line.split_at(line.rfind('}').unwrap() + 1);
            let selector = crate::Query::parse(selector).unwrap();
            let pairs =
                selector.as_selector().unwrap().iter().map(|matcher| (matcher.name(), matcher.value()));
            let values = words.split_whitespace().flat_map(expand_values).zip(0..);
            let samples =
                values.filter_map(|(value, index)| Some(Sample { time_ms: index * 10_000, value: value? }));
            Series { labels: Labels::from_pairs(pairs), samples: samples.collect(), rollups: Vec::new() }
        };
        Self(lines.into_iter().map(parse_line).collect())
    }

    fn instant(&self, text: &str, time_ms: i64) -> Result<QueryResult, QueryError> {
        let (expression, grid, cancel) = (parse(text)?, StepGrid::instant(time_ms), CancelGuard::default());
        evaluate_instant(&self.evaluator(&expression, &grid, &cancel)?, &expression, &grid)
    }

    fn range(&self, text: &str, start_ms: i64, end_ms: i64, step_ms: i64) -> Result<Matrix, QueryError> {
        let (expression, cancel) = (parse(text)?, CancelGuard::default());
        let grid = range_grid(&expression, start_ms, end_ms, step_ms)?;
        evaluate_range(&self.evaluator(&expression, &grid, &cancel)?, &expression, &grid)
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

    fn evaluator(
        &self,
        expression: &Expression,
        grid: &StepGrid,
        cancel: &CancelGuard,
    ) -> Result<Evaluator, QueryError> {
        let meter =
            MemoryMeter::new(&RequestMemory::with_capacity(64 << 20).account("test", MemoryClass::Read));
        let mut evaluator = Evaluator::new(cancel.new_budget(&meter));
        for read in plan_reads(expression, grid) {
            let (reducer, budget) = (read.reducer(&evaluator)?, Arc::new(evaluator.budget.fork()));
            let found = self.select(&read.selection()).into_iter();
            let rows = found
                .filter_map(|series| reducer.reduce(series, &budget).transpose())
                .collect::<Result<_, _>>()?;
            evaluator.add_rows(read.selector, FetchedRows { rows, budget });
        }
        Ok(evaluator)
    }

    /// Gives no more than the store would, so that a selection that is too narrow fails a test.
    fn select(&self, selection: &Selection) -> Vec<Series> {
        let is_near = |time_ms, margin_ms: i64| {
            (selection.from_ms - margin_ms..=selection.to_ms + margin_ms).contains(&time_ms)
        };
        let mut found = self.0.clone();
        found.retain_mut(|series| {
            series.samples.retain(|sample| is_near(sample.time_ms, 0));
            series.rollups.retain(|rollup| is_near(rollup.last_ms, 2 * rollup.width_ms));
            selection.matchers.iter().all(|matcher| matcher.matches(&series.labels))
        });
        found
    }
}

fn expand_values(word: &str) -> Vec<Option<f64>> {
    let number = |text: &str| text.parse::<f64>().unwrap();
    match word.split_once('x') {
        None if word == "stale" => vec![Some(Sample::stale(0).value)],
        None => vec![Some(number(word))],
        Some(("_", count)) => vec![None; count.parse().unwrap()],
        Some((progression, count)) => {
            let (first, increment) = progression.split_once('+').unwrap();
            let value = |index: u32| Some(number(first) + f64::from(index) * number(increment));
            (0..=count.parse().unwrap()).map(value).collect()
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
