//! Results and errors of queries over raw samples.

use super::{RUNTIME, TestStore, assert_rows};
use crate::budget::CancelGuard;
use crate::fetch::fetch;
use crate::functions::FUNCTIONS;
use crate::grid::StepGrid;
use crate::parser::parse;
use crate::{QueryError, QueryResult};
use common::sort::SortIndirect;
use service_series::{Labels, NAME_LABEL, Sample, Series};
use std::sync::Arc;

const CASES: &str = include_str!("cases.txt");

struct QueryTestCase {
    query: &'static str,
    time_ms: i64,
    expected: Vec<(String, f64)>,
}

pub(super) fn store() -> TestStore {
    TestStore::parse(CASES.lines().filter_map(|line| line.strip_prefix("series ")))
}

fn cases() -> Vec<QueryTestCase> {
    let mut cases = Vec::new();
    for line in CASES.lines() {
        if let Some((seconds, query)) = line.strip_prefix("at ").and_then(|rest| rest.split_once(' ')) {
            cases.push(QueryTestCase {
                query,
                time_ms: seconds.parse::<i64>().unwrap() * 1000,
                expected: Vec::new(),
            });
        } else if let Some((labels, value)) = line.strip_prefix("    ").and_then(|row| row.rsplit_once(' ')) {
            cases.last_mut().unwrap().expected.push((labels.to_owned(), value.parse().unwrap()));
        }
    }
    assert!(cases.len() > 80);
    cases
}

fn sorted(mut rows: Vec<(String, f64)>) -> Vec<(String, f64)> {
    rows.sort_indirect_by(|a, b| a.0.cmp(&b.0));
    rows
}

#[test]
fn results_are_those_of_prometheus() {
    let store = store();
    for QueryTestCase { query, time_ms, expected } in cases() {
        assert_rows(query, &sorted(store.rows(query, time_ms)), &sorted(expected));
    }
}

/// Each step of a range query has the result of the instant query at its time.
#[test]
fn a_range_query_is_a_sequence_of_instant_queries() {
    let store = store();
    for QueryTestCase { query, .. } in cases() {
        let matrix = store.range(query, -15_000, 700_000, 35_000).unwrap();
        for time_ms in (-15_000..=700_000).step_by(35_000) {
            let rows = matrix.iter().filter_map(|(labels, samples)| {
                Some((labels.to_string(), samples.iter().find(|sample| sample.time_ms == time_ms)?.value))
            });
            let context = format!("{query} at {time_ms}");
            assert_rows(&context, &sorted(rows.collect()), &sorted(store.rows(query, time_ms)));
        }
    }
}

/// What Prometheus 3 added or changed. These values follow from its documentation; no Prometheus gave them.
#[test]
fn the_rules_of_prometheus_3_hold() {
    let store = TestStore::parse([
        r#"{"a.b", "x.y"="1"} 1 5 2 8 3 8 4"#,
        r#"up{pod="p10"} 1"#,
        r#"up{pod="p9"} NaN"#,
        r#"up{pod="p1"} 3"#,
        "late{} _x4 8+10x2",
    ]);
    let (a_b, x_y) = (r#"a.b{x.y="1"}"#, r#"{x.y="1"}"#);
    let [p1, p9, p10] = [(r#"up{pod="p1"}"#, 3.0), (r#"up{pod="p9"}"#, f64::NAN), (r#"up{pod="p10"}"#, 1.0)];
    for (query, expected) in [
        (r#"{"a.b"}"#, &[(a_b, 4.0)][..]),
        (r#"sum by ("x.y") (a.b{x.y="1",})"#, &[(x_y, 4.0)]),
        ("count_over_time(a.b[1m])", &[(x_y, 6.0)]),
        ("count_over_time(a.b[30:10] offset 10)", &[(x_y, 3.0)]),
        ("up @ 300", &[]),
        ("increase(late[1m])", &[("{}", 25.0)]),
        ("1h30m + 1_000", &[("{}", 6400.0)]),
        ("first_over_time(a.b[1m])", &[(a_b, 5.0)]),
        ("mad_over_time(a.b[1m])", &[(x_y, 2.0)]),
        ("ts_of_max_over_time(a.b[1m]) + ts_of_min_over_time(a.b[1m]) / 100", &[(x_y, 50.2)]),
        ("ts_of_last_over_time(a.b[1m]) - ts_of_first_over_time(a.b[1m])", &[(x_y, 50.0)]),
        ("count(limitk(2, up))", &[("{}", 2.0)]),
        ("count(limit_ratio(0.4, up) or limit_ratio(-0.6, up))", &[("{}", 3.0)]),
        ("limit_ratio(0.4, up) and limit_ratio(-0.6, up)", &[]),
        ("count_over_time(a.b[-1m + 2 ^ 2 * max_of(20s, step()) % 1h] offset (1m / 2))", &[(x_y, 2.0)]),
        ("a.b offset 10 * 2", &[(x_y, 16.0)]),
        ("avg(up * 0 + 1.5e308 > 0)", &[("{}", 1.5e308)]),
        ("avg_over_time(vector(1.5e308)[1m:1s])", &[("{}", 1.5e308)]),
        ("mad_over_time((a.b % 2 / (a.b % 2))[1m:10s])", &[(x_y, f64::NAN)]),
        ("min(up) + max(up)", &[("{}", 4.0)]),
        ("sort(up)", &[p10, p1, p9]),
        ("sort_desc(up)", &[p1, p10, p9]),
        ("topk(2, up)", &[p1, p10]),
        (r#"sort_by_label(up, "pod")"#, &[p1, p9, p10]),
        (r#"sort_by_label_desc(up, "pod")"#, &[p10, p9, p1]),
    ] {
        assert_rows(query, &store.rows(query, 60_000), expected);
    }
}

/// A range vector gives its samples without stale markers, and `start()` and `end()` are those of the whole query.
#[test]
fn other_result_types_and_anchors() {
    let store = store();
    let Ok(QueryResult::Matrix(matrix)) = store.instant(r#"load{pod="c"}[30s]"#, 150_000) else { panic!() };
    assert_eq!(Vec::from_iter(matrix[0].1.iter().map(|sample| sample.time_ms)), [130_000, 140_000]);
    assert_eq!(store.instant(r#"("a\x41\101\u00e4\n")"#, 0), Ok(QueryResult::String("aAAä\n".into())));
    let query = r#"max_over_time((requests{pod="a"} @ end() - requests @ start())[1m:10s])"#;
    let matrix = store.range(query, 100_000, 200_000, 50_000).unwrap();
    assert_eq!(Vec::from_iter(matrix[0].1.iter().map(|sample| sample.value)), [100.0; 3]);
}

/// Series that would share their labels at one step are an error. Those that follow each other are one series.
#[test]
fn ambiguous_results_are_errors() {
    let store = store();
    for (query, message) in [
        (r#"-{pod="a"}"#, "same labelset"),
        (r#"rate({pod="a"}[1m])"#, "same labelset"),
        (r#"label_replace(load, "pod", "", "pod", ".*")"#, "same labelset"),
        (r#"load + on (job) group_left (pod) limit"#, "same labelset"),
        ("load + on (job) limit", "many-to-one matching must be explicit"),
        ("load > on (job) limit + 1e9", "many-to-one matching must be explicit"),
        ("limit + on (job) group_left load", "on the right side"),
        ("load + on (job) group_right limit", "on the left side"),
        (r#"label_replace(load, "a", "", "pod", "(")"#, "invalid regular expression"),
        (r#"label_join(load, "", "-", "pod")"#, "name is empty"),
        ("topk(NaN, load)", "is NaN"),
    ] {
        let result = store.instant(query, 145_000);
        assert!(
            matches!(&result, Err(QueryError::Execution(why)) if why.contains(message)),
            "{query}: {result:?}"
        );
    }
    for query in [r#"-{__name__=~"old|new"}"#, r#"vector(0) - on () group_left (pod) {__name__=~"old|new"}"#]
    {
        let matrix = store.range(query, 0, 400_000, 200_000).unwrap();
        assert_eq!(matrix.len(), 1);
        assert_eq!(Vec::from_iter(matrix[0].1.iter().map(|sample| sample.value)), [-1.0, -3.0, -4.0]);
    }
}

/// A chain of operators is no nesting, however long it is, and is applied from the left.
#[test]
fn long_chains_are_evaluated() {
    let lines = Vec::from_iter((0..140).map(|number| format!(r#"up{{n="{number}"}} {number}"#)));
    let store = TestStore::parse(lines.iter().map(String::as_str));
    let chain =
        |operator| Vec::from_iter((0..140).map(|number| format!(r#"up{{n="{number}"}}"#))).join(operator);
    assert_eq!(store.rows(&chain(" or "), 0).len(), 140);
    assert_rows(
        "difference",
        &store.rows(&format!("9 - 2 - {}", chain(" - on () ")), 0),
        &[("{}", 7.0 - 9730.0)],
    );
    assert_rows("longest", &store.rows(&format!("0{}", "+1".repeat(1024)), 0), &[("{}", 1024.0)]);
}

/// The parameter of a window function may read series itself, before or after the range.
#[test]
fn parameters_are_fetched_first() {
    let store = TestStore::parse(["a{} 0+10x6", "b{} 1"]);
    for (query, value) in
        [("quantile_over_time(scalar(b), a[1m])", 60.0), ("predict_linear(a[1m], scalar(b))", 61.0)]
    {
        assert_rows(query, &store.rows(query, 60_000), &[("{}", value)]);
    }
}

#[test]
fn durations_follow_the_step_and_the_range() {
    let store = TestStore::parse(["a{} 0+1x100"]);
    let matrix =
        store.range("count_over_time(a[2 * step()]) + a offset range()", 500_000, 600_000, 50_000).unwrap();
    assert_eq!(Vec::from_iter(matrix[0].1.iter().map(|sample| sample.value)), [50.0, 55.0, 60.0]);
    let queries = ["a offset range()", "a - a @ start()", "rate(a[5m:] @ end())", "a @ 5"];
    assert_eq!(
        queries.map(|text| crate::Query::parse(text).unwrap().depends_on_range()),
        [true, true, true, false]
    );
    assert!(store.instant("rate(a[step()])", 0).unwrap_err().to_string().contains("greater than 0"));
}

#[test]
fn fractions_of_a_histogram_are_interpolated() {
    for (bounds, expected) in
        [("0, 0.05", 0.1), ("0.1, 0.3", 0.25), ("-Inf, Inf", 1.0), ("2, 9", 0.0), ("1, 0", 0.0)]
    {
        let query = format!("histogram_fraction({bounds}, latency_bucket)");
        assert_rows(&query, &store().rows(&query, 100_000), &[("{}", expected)]);
    }
}

#[test]
fn senseless_arguments_and_labels_get_a_warning() {
    for (query, expected) in [
        ("quantile(0.5, sum(load))", ""),
        ("quantile(2, load)", "quantile value should be between 0 and 1, got 2"),
        ("max(quantile_over_time(-1, load[1m]))", "quantile value should be between 0 and 1, got -1"),
        ("limit_ratio(-3, load)", "ratio value should be between -1 and 1, got -3, capping to -1"),
        ("histogram_quantile(0.5, load)", r#"bucket label "le" is missing"#),
        ("sort(load)", "sort is ineffective for range queries"),
    ] {
        let warnings = store().range_with_warnings(query, [0, 100_000, 50_000]).unwrap().warnings.concat();
        assert!(
            warnings.contains(expected) && warnings.is_empty() == expected.is_empty(),
            "{query}: {warnings}"
        );
    }
}

/// The rows of 100 series at 100,000 steps exceed the memory, and their sums do not.
#[test]
fn an_aggregation_holds_its_groups_and_not_its_series() {
    let series = (0..100).map(|number| {
        let labels = [(NAME_LABEL, "a"), ("n", &number.to_string()), ("odd", ["no", "yes"][number % 2])];
        let samples = vec![Sample { time_ms: 0, value: 1.0 }];
        Series { labels: Labels::from_pairs(labels), samples, ..Series::default() }
    });
    let store = TestStore(series.collect());
    let sums = store.rows("min_over_time(sum by (odd) (a * 2)[100s:1ms])", 100_000);
    assert_rows("sums", &sums, &[(r#"{odd="no"}"#, 100.0), (r#"{odd="yes"}"#, 100.0)]);
    let held = store.instant("min_over_time(quantile(0.5, a)[100s:1ms])", 100_000);
    assert!(matches!(held, Err(QueryError::Execution(_))));
}

/// A query fails before it allocates too much.
#[test]
fn memory_is_bounded() {
    let store = store();
    let doubling = (0..30)
        .fold("load".to_owned(), |inner, _| format!(r#"label_join({inner}, "pod", "", "pod", "pod")"#));
    let parameter = (0..50).fold("quantile_over_time(scalar(no + no), no[1m])".to_owned(), |inner, _| {
        format!("last_over_time({inner}[200y:1ms])")
    });
    for query in [
        "vector(1)[200y:1ms]",
        "count_over_time(absent(missing)[1y:1s])",
        "quantile_over_time(0.5, vector(1)[160m:1ms])",
        &parameter,
        &doubling,
    ] {
        assert!(matches!(store.instant(query, 0), Err(QueryError::Execution(_))), "{query}");
    }
    for (query, start_ms, end_ms, step_ms) in [
        ("1", 0, 11_001, 1),
        ("1", 1, 0, 1),
        ("1", 0, 1, 0),
        ("1", i64::MIN, i64::MAX, 1),
        ("load[1m]", 0, 1, 1),
    ] {
        assert!(matches!(store.range(query, start_ms, end_ms, step_ms), Err(QueryError::BadRequest(_))));
    }
}

#[test]
fn a_cancelled_evaluation_stops() {
    let (expression, grid) = (Arc::new(parse("sum(load)", None).unwrap().expression), StepGrid::instant(0));
    let (source, cancel) = (store().source(), CancelGuard::default());
    let evaluator =
        RUNTIME.block_on(fetch(&source, &expression, grid, cancel.new_budget(source.meter()))).unwrap();
    drop(cancel);
    assert_eq!(evaluator.vector(&expression, &grid).err(), Some(QueryError::Timeout));
}

/// The reference page lists exactly the supported functions.
#[test]
fn the_manual_lists_every_function() {
    let page = std::fs::read_to_string("../../../docs/use/metrics/promql.md").unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("Functions")).unwrap();
    let words = section.split('`').skip(1).step_by(2).flat_map(str::split_whitespace);
    let mut listed: Vec<String> = words.flat_map(expand_braces).collect();
    listed.sort();
    assert_eq!(listed, Vec::from_iter(FUNCTIONS.iter().map(|(name, _)| *name)));
}

/// As a shell does: `a{b,c}` is `ab` and `ac`.
fn expand_braces(word: &str) -> Vec<String> {
    let Some((before, rest)) = word.split_once('{') else { return vec![word.to_owned()] };
    let (choices, after) = rest.split_once('}').unwrap();
    choices.split(',').flat_map(|choice| expand_braces(&format!("{before}{choice}{after}"))).collect()
}
