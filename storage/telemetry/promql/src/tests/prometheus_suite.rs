//! Runs Prometheus' own PromQL test files, from the checkout that `PROMETHEUS_SOURCE` names. `prometheus.differences` lists the cases
//! that fail, and may only shrink: a listed case that passes fails the test too.
//!
//! Left out are the files and functions of experimental features, and the cases that read native histograms. Errors and warnings must
//! occur where they are expected, but their texts are not compared.

use super::{TestStore, expand_values};
use crate::expression::{Expression, ExpressionKind};
use crate::parser::parse;
use crate::{Query, QueryResult, parse_duration_ms};
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use service_series::{Labels, NAME_LABEL, Sample, Series};
use std::collections::BTreeMap;
use std::path::Path;

const DIFFERENCES: &str = include_str!("prometheus.differences");

const FILES_LEFT_OUT: [&str; 7] = [
    "extended_vectors",
    "fill-modifier",
    "info",
    "name_label_dropping",
    "native_histograms",
    "start_timestamps",
    "type_and_unit",
];

/// Functions that need a feature flag, or take only native histograms.
const FUNCTIONS_LEFT_OUT: &str = "double_exponential_smoothing end histogram_avg histogram_count histogram_quantiles \
    histogram_stddev histogram_stdvar histogram_sum info max_of min_of range start start_timestamp step";

/// The tolerance of Prometheus' own runner.
const RELATIVE_ERROR_MAX: f64 = 1e-6;

type ResultSeries = Vec<(Labels, Vec<Sample>)>;

/// What `load` commands have added since the last `clear`.
#[derive(Default)]
struct LoadedData {
    floats: BTreeMap<Labels, Vec<Sample>>,
    histograms: Vec<Labels>,
}

/// An `eval` command with its indented lines.
struct EvalCase<'a> {
    query: &'a str,
    /// The start, end and step; the step is 0 for an instant query.
    times_ms: [i64; 3],
    expectations: Vec<&'a str>,
    rows: Vec<&'a str>,
}

#[test]
fn prometheus_test_files_pass() {
    let Some(checkout) = std::env::var_os("PROMETHEUS_SOURCE") else {
        return eprintln!("skipped: PROMETHEUS_SOURCE names no checkout of Prometheus");
    };
    let (mut passed, mut left_out, mut failures) = (0, 0, BTreeMap::new());
    for file in Path::new(&checkout).join("promql/promqltest/testdata").read_dir().unwrap() {
        let path = file.unwrap().path();
        let (name, text) =
            (path.file_stem().unwrap().to_str().unwrap(), std::fs::read_to_string(&path).unwrap());
        let mut data = LoadedData::default();
        for command in commands(&text) {
            match command[0].split_whitespace().next().unwrap() {
                word if FILES_LEFT_OUT.contains(&name) => left_out += usize::from(word.starts_with("eval")),
                "clear" => data = LoadedData::default(),
                "load" | "load_with_nhcb" => data.load(&command),
                _ => match EvalCase::parse(&command) {
                    case if case.is_left_out(&data) => left_out += 1,
                    case => match case.check(&data) {
                        Ok(()) => passed += 1,
                        Err(why) => drop(failures.insert(format!("{name}: {}", case.query), why)),
                    },
                },
            }
        }
    }
    eprintln!("{passed} cases pass, {} differ, {left_out} are left out", failures.len());
    let listed = DIFFERENCES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect_set();
    let mended = Vec::from_iter(listed.iter().filter(|case| !failures.contains_key(**case)));
    failures.retain(|case, _| !listed.contains(case.as_str()));
    assert!(
        failures.is_empty() && mended.is_empty() && passed > 0,
        "new: {failures:#?}\nto remove from the list: {mended:#?}"
    );
}

/// Each command with the lines that belong to it.
fn commands(text: &str) -> Vec<Vec<&str>> {
    let mut commands = Vec::<Vec<&str>>::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let word = line.split_whitespace().next().unwrap();
        if ["clear", "load", "load_with_nhcb", "eval"].contains(&word) || word.starts_with("eval_") {
            commands.push(Vec::new());
        }
        commands.last_mut().unwrap().push(line);
    }
    commands
}

/// The labels of a line, and its values.
fn split_series(line: &str) -> (Labels, &str) {
    let name_end = line.find(['{', ' ', '\t']).unwrap_or(line.len());
    let (name, rest) = line.split_at(name_end);
    let rest = if rest.trim_start().starts_with("{{") { rest } else { rest.trim_start() };
    let Some(rest) = rest.strip_prefix('{') else { return (Labels::from_pairs([(NAME_LABEL, name)]), rest) };
    // A selector must have a matcher, and a label's value may contain a brace.
    let parse_until =
        |(end, _)| Some((Query::parse(&format!("{{_='_',{}}}", &rest[..end])).ok()?, &rest[end + 1..]));
    let (selector, values) =
        rest.match_indices('}').find_map(parse_until).unwrap_or_else(|| panic!("{line}"));
    let pairs = selector.as_selector().unwrap()[1..].iter().map(|matcher| (matcher.name(), matcher.value()));
    (Labels::from_pairs([(NAME_LABEL, name)].into_iter().chain(pairs)), values)
}

fn samples(values: &str, first_ms: i64, step_ms: i64) -> Vec<Sample> {
    let values = values.split_whitespace().flat_map(expand_values).zip(0..);
    values
        .filter_map(|(value, index)| Some(Sample { time_ms: first_ms + index * step_ms, value: value? }))
        .collect()
}

fn time_ms(text: &str) -> i64 {
    parse_duration_ms(text).unwrap_or_else(|| panic!("{text}"))
}

impl LoadedData {
    fn load(&mut self, command: &[&str]) {
        let (verb, interval) = command[0].split_once(' ').unwrap();
        for (labels, values) in command[1..].iter().map(|line| split_series(line)) {
            if let Some(name) =
                labels.name().and_then(|name| name.strip_suffix("_bucket")).filter(|_| verb != "load")
            {
                let others = labels.iter().filter(|(name, _)| *name != "le");
                self.histograms.push(Labels::from_pairs(others.chain([(NAME_LABEL, name)])));
            }
            match values.contains("{{") {
                true => self.histograms.push(labels),
                false => self.floats.entry(labels).or_default().extend(samples(
                    values,
                    0,
                    time_ms(interval.trim()),
                )),
            }
        }
    }

    fn is_histogram_read_by(&self, expression: &Expression) -> bool {
        match &expression.kind {
            ExpressionKind::Selector(selector) => self
                .histograms
                .iter()
                .any(|labels| selector.matchers.iter().all(|matcher| matcher.matches(labels))),
            kind => kind.children().into_iter().any(|child| self.is_histogram_read_by(child)),
        }
    }

    fn store(&self) -> TestStore {
        let series = self.floats.clone().into_iter();
        TestStore(series.map(|(labels, samples)| Series { labels, samples, rollups: Vec::new() }).collect())
    }
}

impl<'a> EvalCase<'a> {
    fn parse(command: &[&'a str]) -> Self {
        let words = Vec::from_iter(command[0].split_whitespace());
        let (times_ms, skipped) = match words[1..] {
            ["instant", "at", time, ..] => ([time_ms(time), time_ms(time), 0], 4),
            ["range", "from", start, "to", end, "step", step, ..] => ([start, end, step].map(time_ms), 8),
            _ => panic!("{}", command[0]),
        };
        let query = words[..skipped].iter().fold(command[0], |rest, word| rest[word.len()..].trim_start());
        let mut expectations = Vec::from_iter(words[0].strip_prefix("eval_"));
        expectations.extend(command[1..].iter().filter_map(|line| line.strip_prefix("expect ")));
        let rows = command[1..].iter().copied().filter(|line| !line.starts_with("expect")).collect();
        Self { query, times_ms, expectations, rows }
    }

    fn is_left_out(&self, data: &LoadedData) -> bool {
        match parse(self.query, None) {
            Ok(parsed) => data.is_histogram_read_by(&parsed.expression),
            Err(error) => FUNCTIONS_LEFT_OUT
                .split(' ')
                .any(|name| error.to_string().ends_with(&format!("function {name:?}"))),
        }
    }

    fn expectation(&self, start: &str) -> Option<&'a str> {
        self.expectations.iter().find_map(|expectation| expectation.strip_prefix(start))
    }

    fn check(&self, data: &LoadedData) -> Result<(), String> {
        let (store, [time_ms, _, step_ms]) = (data.store(), self.times_ms);
        let result = match step_ms {
            0 => store.instant_with_warnings(self.query, time_ms).map(|it| (it.value, it.warnings)),
            _ => store
                .range_with_warnings(self.query, self.times_ms)
                .map(|it| (QueryResult::Matrix(it.value), it.warnings)),
        };
        let (result, warnings) = match (result, self.expectation("fail")) {
            (Err(_), Some(_)) => return Ok(()),
            (Ok(result), None) => result,
            (result, _) => return Err(format!("{result:?}")),
        };
        if self.expectation(if warnings.is_empty() { "warn" } else { "no_warn" }).is_some() {
            return Err(format!("the warnings are {warnings:?}"));
        }
        let at_once = |(labels, value)| (labels, vec![Sample { time_ms, value }]);
        let mut actual: ResultSeries = match result {
            QueryResult::String(text) => {
                let expected = self.expectation("string ").map(|literal| store.instant(literal, 0).unwrap());
                return (expected == Some(QueryResult::String(text.clone()))).then_some(()).ok_or(text);
            }
            QueryResult::Scalar(value) => vec![at_once((Labels::default(), value))],
            QueryResult::Vector(vector) => vector.into_iter().map(at_once).collect(),
            QueryResult::Matrix(matrix) => matrix,
        };
        let mut expected = self.expected_series();
        if self.expectation("ordered").is_none() {
            [&mut actual, &mut expected]
                .into_iter()
                .for_each(|series| series.sort_indirect_by(|a, b| a.0.cmp(&b.0)));
        }
        if are_alike(&actual, &expected) {
            Ok(())
        } else {
            Err(format!("{actual:?} instead of {expected:?}"))
        }
    }

    fn expected_series(&self) -> ResultSeries {
        let [first_ms, _, step_ms] = self.expectation("range vector").map_or(self.times_ms, |times| {
            let words = Vec::from_iter(times.split_whitespace());
            [1, 3, 5].map(|index| time_ms(words[index]))
        });
        let split = |row: &'a str| {
            if row.parse::<f64>().is_ok() { (Labels::default(), row) } else { split_series(row) }
        };
        let rows = self.rows.iter().map(|row| split(row));
        let series = rows.map(|(labels, values)| (labels, samples(values, first_ms, step_ms)));
        series.filter(|(_, samples)| !samples.is_empty()).collect()
    }
}

fn are_alike(actual: &ResultSeries, expected: &ResultSeries) -> bool {
    let is_close = |a: f64, b: f64| {
        let error_max = RELATIVE_ERROR_MAX * (a.abs() + b.abs()).clamp(f64::MIN_POSITIVE, f64::MAX);
        a == b || (a.is_nan() && b.is_nan()) || (a - b).abs() < error_max
    };
    let same_sample = |(a, b): (&Sample, &Sample)| a.time_ms == b.time_ms && is_close(a.value, b.value);
    actual.len() == expected.len()
        && actual
            .iter()
            .zip(expected)
            .all(|(a, b)| a.0 == b.0 && a.1.len() == b.1.len() && a.1.iter().zip(&b.1).all(same_sample))
}
