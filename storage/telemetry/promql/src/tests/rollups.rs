//! Queries over rollups from before format level 4, which have only totals, compared with the same queries over the samples that they
//! replaced. `tests/chunk-simulation/rollups.rs` does so for the rollups that the store makes.

use super::{TestStore, assert_rows, is_close};
use crate::duration::{HOUR_MS, MINUTE_MS};
use common::sort::SortIndirect;
use service_series::{Labels, NAME_LABEL, Rollup, Sample, Series};
use std::ops::Range;

const END_MS: i64 = 8 * HOUR_MS;

/// A series `x` with a sample every 10 s, give or take 2 s.
fn sampled(pod: &str, times_ms: Range<i64>, value_at: impl Fn(i64) -> f64) -> Series {
    let times_ms = times_ms.step_by(10_000).map(|time_ms| time_ms + 3000 + time_ms / 10_000 % 7 * 300);
    let samples = times_ms.map(|time_ms| Sample { time_ms, value: value_at(time_ms) }).collect();
    Series { labels: Labels::from_pairs([(NAME_LABEL, "x"), ("pod", pod)]), samples, rollups: Vec::new() }
}

fn gauge() -> Series {
    sampled("a", 0..END_MS, |time_ms| (time_ms / 1000 % 977) as f64 + (time_ms / HOUR_MS) as f64)
}

fn roll_up(samples: &[Sample], width_ms: i64) -> Vec<Rollup> {
    let summarize = |bucket: &[Sample]| {
        let (values, last) = (bucket.iter().map(|sample| sample.value), bucket[bucket.len() - 1]);
        let (min, max) = (values.clone().fold(f64::NAN, f64::min), values.clone().fold(f64::NAN, f64::max));
        let (count, sum) = (bucket.len() as u64, values.sum());
        Rollup { last_ms: last.time_ms, width_ms, count, sum, min, max, last: last.value }
    };
    samples.chunk_by(|a, b| (a.time_ms - 1) / width_ms == (b.time_ms - 1) / width_ms).map(summarize).collect()
}

/// Hours up to 4:00, minutes up to 6:00, and then samples.
fn aged(mut series: Series) -> Series {
    for (until_ms, width_ms) in [(4 * HOUR_MS, HOUR_MS), (6 * HOUR_MS, MINUTE_MS)] {
        let old: Vec<Sample> = series.samples.extract_if(.., |sample| sample.time_ms <= until_ms).collect();
        series.rollups.extend(roll_up(&old, width_ms));
    }
    series
}

fn values(store: &TestStore, query: &str, times_ms: Range<i64>, step_ms: i64) -> Vec<f64> {
    let matrix = store.range(query, times_ms.start, times_ms.end, step_ms).unwrap();
    matrix.iter().flat_map(|(_, samples)| samples).map(|sample| sample.value).collect()
}

/// Windows of whole buckets give the results of the original samples, also with late samples between the rollups.
#[test]
fn summaries_over_any_mixture_are_exact() {
    let (mut raw, mut mixed) = (gauge(), aged(gauge()));
    let late = [Sample { time_ms: 90 * MINUTE_MS, value: -5.0 }, Sample { time_ms: 5 * HOUR_MS, value: 1e6 }];
    for series in [&mut raw, &mut mixed] {
        series.samples.extend(late);
        series.samples.sort_indirect_by_key(|sample| sample.time_ms);
    }
    let (raw, mixed) = (TestStore(vec![raw]), TestStore(vec![mixed]));
    for function in ["avg", "sum", "count", "min", "max", "last"] {
        for (range, end_ms) in [("1y", END_MS), ("2h", 3 * HOUR_MS), ("5h", 7 * HOUR_MS), ("7m", 5 * HOUR_MS)]
        {
            let query = format!("{function}_over_time(x[{range}])");
            assert_rows(&query, &mixed.rows(&query, end_ms), &raw.rows(&query, end_ms));
        }
    }
}

/// Adjacent windows of any length and alignment add up to the sum and the count of all samples.
#[test]
fn adjacent_windows_count_each_sample_once() {
    let (raw, mixed) = (TestStore(vec![gauge()]), TestStore(vec![aged(gauge())]));
    for function in ["sum_over_time", "count_over_time"] {
        let total = raw.rows(&format!("{function}(x[1y])"), END_MS)[0].1;
        for step_ms in [17_000, MINUTE_MS, 90_000, 25 * MINUTE_MS, HOUR_MS, 100 * MINUTE_MS] {
            let query = format!("{function}(x[{step_ms}ms])");
            let sum = values(&mixed, &query, -6000..END_MS + step_ms, step_ms).iter().sum();
            assert!(is_close(sum, total), "{query}: {sum} is not {total}");
        }
    }
}

/// Every function has a value at every step, and an instant query gives the same one.
#[test]
fn graphs_have_no_gaps() {
    let store = TestStore(vec![aged(gauge())]);
    let functions =
        "rate irate increase delta deriv changes avg_over_time sum_over_time max_over_time stddev_over_time";
    let queries = functions
        .split(' ')
        .flat_map(|name| ["30s", "1m", "5m", "1h"].map(|range| format!("{name}(x[{range}])")));
    for query in queries.chain(["x".to_owned()]) {
        let (times_ms, step_ms) = (MINUTE_MS..END_MS, 37_000);
        let graph = values(&store, &query, times_ms.clone(), step_ms);
        assert_eq!(graph.len(), times_ms.clone().step_by(step_ms as usize).count(), "{query}");
        for (value, time_ms) in graph.iter().zip(times_ms.step_by(step_ms as usize)).step_by(29) {
            assert!(is_close(store.rows(&query, time_ms)[0].1, *value), "{query} at {time_ms}");
        }
    }
}

/// The rate of a steady counter is right at every resolution, although it restarts within hours and minutes.
#[test]
fn rates_notice_resets_within_rollups() {
    let resets_ms = [0, 70 * MINUTE_MS, 170 * MINUTE_MS, 5 * HOUR_MS + 25_000];
    let since_reset =
        |time_ms: i64| time_ms - resets_ms.iter().rfind(|reset_ms| **reset_ms <= time_ms).unwrap();
    let store = TestStore(vec![aged(sampled("a", 0..END_MS, |time_ms| since_reset(time_ms) as f64 / 500.0))]);
    assert_eq!(store.rows("resets(x[1y])", END_MS)[0].1, 3.0);
    for query in ["rate(x[5m])", "increase(x[10m]) / 600", "rate(x[2h])"] {
        let rates = values(&store, query, 3 * HOUR_MS..END_MS, 77_000);
        assert!(rates.iter().all(|rate| (1.9..=2.001).contains(rate)), "{query}: {rates:?}");
    }
    let rates = values(&store, "rate(x[1m])", MINUTE_MS..4 * HOUR_MS, 77_000);
    assert!(rates.iter().all(|rate| (1.99..=2.001).contains(rate)), "{rates:?}");
}

/// A series that replaces another within an hour overlaps it only for the usual lookback.
#[test]
fn a_successor_is_not_added_to_its_predecessor() {
    let change_ms = 100 * MINUTE_MS;
    let store = TestStore(vec![
        aged(sampled("a", 0..change_ms, |_| 1.0)),
        aged(sampled("b", change_ms..END_MS, |_| 1.0)),
    ]);
    let sums = values(&store, "sum(x)", MINUTE_MS..END_MS, MINUTE_MS);
    assert_eq!(sums.len(), 480);
    assert!(sums.iter().filter(|sum| **sum != 1.0).count() <= 6, "{sums:?}");
}

/// A late sample does not make the guess of when a rollup began a fact.
#[test]
fn a_late_sample_leaves_the_start_of_a_rollup_open() {
    let mut series = sampled("a", 0..2 * HOUR_MS, |_| 1.0);
    series.samples.retain(|sample| !(5 * MINUTE_MS..55 * MINUTE_MS).contains(&sample.time_ms));
    let mut series = aged(series);
    series.samples.push(Sample { time_ms: 57 * MINUTE_MS, value: 1.0 });
    assert_eq!(TestStore(vec![series]).instant_with_warnings("x", 3 * MINUTE_MS).unwrap().warnings.len(), 1);
}

/// One pod at a time serves a request a second. Each counts only while it lives, and the result says that it is an estimate.
#[test]
fn replaced_pods_add_up_to_the_true_rate() {
    let pod = |number: i64| {
        let start_ms = number * 2 * HOUR_MS - 10 * MINUTE_MS;
        let counter = |time_ms| (time_ms - start_ms) as f64 / 1000.0;
        aged(sampled(&number.to_string(), start_ms.max(0)..start_ms + 2 * HOUR_MS, counter))
    };
    let store = TestStore((0..5).map(pod).collect());
    let rates = values(&store, "sum(rate(x[2h]))", 2 * HOUR_MS..END_MS, HOUR_MS);
    assert!(rates.iter().all(|rate| (0.99..1.01).contains(rate)), "{rates:?}");
    for (query, cause) in
        [("rate(x[2h])", "level 4"), ("x", "level 4"), ("sum_over_time(x[90m])", "whole hours")]
    {
        assert!(
            store.instant_with_warnings(query, 2 * HOUR_MS).unwrap().warnings.concat().contains(cause),
            "{query}"
        );
    }
    assert_eq!(store.instant_with_warnings("avg_over_time(x[2h])", 2 * HOUR_MS).unwrap().warnings, [""; 0]);
}
