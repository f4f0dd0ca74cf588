//! Recorded lines of real clients, limits and expiry, from the bytes to the samples.

use super::*;
use common::btree::CollectBTree;
use proptest::prelude::*;

const CONFIG: AggregatorConfig = AggregatorConfig {
    name_expiry_ms: 20_000,
    program_names_max: 10,
    sender_max: AggregatorUsage { names: 20, name_bytes: 50_000, values: 1_000 },
    total_max: AggregatorUsage { names: 30, name_bytes: 100_000, values: 1_500 },
};

/// An aggregator that is flushed every 10 s.
struct AggregatorFixture {
    aggregator: Aggregator,
    now_ms: i64,
}

impl AggregatorFixture {
    fn new() -> Self {
        Self { aggregator: Aggregator::new(CONFIG, "1".to_owned()), now_ms: 0 }
    }

    /// The reasons for which lines were dropped.
    fn send(&mut self, sender: &str, lines: &str) -> Vec<DropReason> {
        let mut line = StatsdLine::default();
        let add = |text| line.parse(text).and_then(|()| self.aggregator.add_line(sender, &line)).err();
        lines.lines().filter_map(add).collect()
    }

    /// Each series as its name and tags, with its samples.
    fn flush_samples(&mut self) -> BTreeMap<String, Vec<Sample>> {
        self.now_ms += 10_000;
        let mut series = BTreeMap::<String, Vec<Sample>>::new();
        self.aggregator.flush(
            FlushInterval { end_ms: self.now_ms, length_ms: 10_000 },
            |_, labels, sample| {
                assert_eq!((labels[1], labels[2].0), (("node", "1"), "metric_type"));
                let tags: String =
                    labels[3..].iter().map(|(name, value)| format!(" {name}={value}")).collect();
                series.entry(format!("{}{tags}", labels[0].1)).or_default().push(sample);
            },
        );
        series
    }

    /// The last value of each series.
    fn flush(&mut self) -> BTreeMap<String, f64> {
        self.flush_samples()
            .into_iter()
            .map(|(name, samples)| (name, samples.last().unwrap().value))
            .collect_map()
    }
}

#[track_caller]
fn assert_values(values: &BTreeMap<String, f64>, expected: &[(&str, f64)]) {
    for (series, value) in expected {
        assert_eq!(values.get(*series), Some(value), "{series} in {values:?}");
    }
}

/// Recorded from the Python package statsd 4.0.1, which sets a negative gauge in two lines.
#[test]
fn python_statsd_is_understood() {
    let recorded = "shop.orders:1|c\nshop.stock:-2|c\nshop.checkout:320.500000|ms\nshop.queue:7|g\nshop.queue:-2|g\n\
        shop.queue:+3|g\nshop.balance:0|g\nshop.balance:-5|g\nshop.users:ann|s\nshop.hits:1|c|@0.999\n";
    let mut fixture = AggregatorFixture::new();
    assert!(fixture.send("web1", recorded).is_empty());
    let expected = [
        ("shop.orders_total", 1.0),
        ("shop.orders.rate", 0.1),
        ("shop.stock.count", -2.0),
        ("shop.checkout.mean", 320.5),
        ("shop.queue", 8.0),
        ("shop.balance", -5.0),
        ("shop.users.count", 1.0),
        ("shop.hits.count", 1.0 / 0.999),
    ];
    assert_values(&fixture.flush(), &expected);
}

/// Recorded from hot-shots 18.0.0, and from the Python package datadog 0.56.0.
#[test]
fn dogstatsd_clients_are_understood() {
    let hot_shots = "shop.orders:1|c|#env:prod,route:/a:b\nshop.queue:7|g|#env:prod\nshop.queue:-2|g|#env:prod\n\
        shop.checkout:12|ms|#env:prod\nshop.size:3|h|#env:prod,canary\nshop.bytes:9|d|#env:prod\n\
        shop.users:ann|s|#env:prod\n_e{11,4}:shop.deploy|done|#env:prod\n_sc|shop.db|0|#env:prod";
    let datadog = "orders:1|c|#env:prod,canary|c:abc\ng:4|g|c:abc|T1700000000\n";
    let mut fixture = AggregatorFixture::new();
    assert_eq!(fixture.send("web1", hot_shots), ["dogstatsd_event", "dogstatsd_service_check"]);
    assert_eq!(fixture.send("web1", datadog), ["dogstatsd_timestamp"]);
    let expected = [
        ("shop.orders_total env=prod route=/a:b", 1.0),
        ("shop.queue env=prod", 5.0),
        ("shop.checkout.upper env=prod", 12.0),
        ("shop.size_sum canary=true env=prod", 3.0),
        ("shop.bytes_count env=prod", 1.0),
        ("shop.users.count env=prod", 1.0),
        ("orders_total canary=true container_id=abc env=prod", 1.0),
    ];
    assert_values(&fixture.flush(), &expected);
}

/// A total starts at zero and grows across senders and flushes. An idle name ends with stale markers, and starts anew.
#[test]
fn a_counter_lives_until_it_is_idle() {
    let mut fixture = AggregatorFixture::new();
    let sample = |time_ms, value| Sample { time_ms, value };
    fixture.send("web1", "a:2|c");
    fixture.send("web2", "a:3|c");
    assert_eq!(fixture.flush_samples()["a_total"], [sample(1, 0.0), sample(10_000, 5.0)]);
    fixture.send("web1", "a:1|c|@0.1");
    assert_values(&fixture.flush(), &[("a_total", 15.0), ("a.count", 10.0), ("a.rate", 1.0)]);
    assert_values(&fixture.flush(), &[("a_total", 15.0), ("a.count", 0.0)]);
    let ended = fixture.flush_samples();
    assert!(ended.len() == 3 && ended.values().all(|samples| samples[0].is_stale()));
    assert!(fixture.aggregator.is_empty() && fixture.aggregator.sender_usage.is_empty());
    fixture.send("web1", "a:7|c");
    assert_eq!(fixture.flush_samples()["a_total"], [sample(40_001, 0.0), sample(50_000, 7.0)]);
}

/// After the clock has stepped back, a flush does not overwrite the one before.
#[test]
fn flush_times_increase() {
    let mut fixture = AggregatorFixture::new();
    fixture.send("web1", "a:1|g");
    let first = fixture.flush_samples()["a"][0];
    fixture.now_ms = 0;
    assert!(fixture.flush_samples()["a"][0].time_ms > first.time_ms);
}

/// Percentiles are exact within the budget. Beyond it they are estimates, and all other statistics stay exact.
#[test]
fn timers_keep_a_bounded_sample() {
    let mut fixture = AggregatorFixture::new();
    let timings = |count: u32| (1..=count).map(|value| format!("t:{value}|ms\n")).collect::<String>();
    fixture.send("web1", &timings(100));
    let values = fixture.flush();
    assert_values(
        &values,
        &[("t.median", 50.0), ("t.upper_90", 90.0), ("t.upper_99", 99.0), ("t.mean", 50.5)],
    );
    assert_eq!(values.len(), MetricType::Timer.suffixes().len());
    assert!(MetricType::Timer.suffixes().iter().all(|suffix| values.contains_key(&format!("t{suffix}"))));
    assert!(fixture.send("web1", &timings(50_000)).is_empty());
    assert_eq!(fixture.aggregator.total_usage.values, 1_000);
    let values = fixture.flush();
    assert_values(
        &values,
        &[("t_count", 50_100.0), ("t.lower", 1.0), ("t.upper", 50_000.0), ("t.mean", 25_000.5)],
    );
    assert!((22_000.0..28_000.0).contains(&values["t.median"]), "{values:?}");
    assert_eq!(fixture.flush().keys().collect::<Vec<_>>(), ["t.count", "t_count", "t_sum"]);
}

/// A sender of too many names or members is refused the excess. Its known names, and other senders, continue.
#[test]
fn a_buggy_sender_affects_no_other() {
    let mut fixture = AggregatorFixture::new();
    let members: String = (0..1_200).map(|member| format!("users:{member}|s\n")).collect();
    assert_eq!(fixture.send("buggy", &members), ["set_limit"; 200]);
    let names: String = (0..1_019).map(|name| format!("n{name}:1|c\n")).collect();
    assert_eq!(fixture.send("buggy", &names), ["series_limit"; 1_000]);
    assert!(fixture.send("buggy", "n0:1|c\nusers:0|s").is_empty());
    assert!(fixture.send("web1", "a:1|c\nvisitors:ann|s").is_empty());
    assert_eq!(fixture.send("web1", &format!("{}:1|c", "x".repeat(KEY_BYTES_MAX))), ["too_long"]);
    let expected = [("users.count", 1_000.0), ("n0.count", 2.0), ("a.count", 1.0), ("visitors.count", 1.0)];
    assert_values(&fixture.flush(), &expected);
    assert_eq!(fixture.send("buggy", "another:1|c"), ["series_limit"]);
    assert_eq!(fixture.send("web2", &names).len(), 1_019 - 19 - 8);
}

/// A program at its limit leaves room for another one on the same machine.
#[test]
fn programs_of_one_sender_have_their_own_limits() {
    let mut fixture = AggregatorFixture::new();
    let names: String = (0..100).map(|name| format!("buggy.{name}:1|c\n")).collect();
    assert_eq!(fixture.send("web1", &names).len(), 90);
    fixture.flush();
    assert_eq!(fixture.send("web1", "shop.orders:1|c\nbuggy.x:1|c"), ["series_limit"]);
    assert_values(&fixture.flush(), &[("shop.orders.count", 1.0)]);
}

/// Long names fill a sender's memory before its number of names. The rest are counted, and other senders go on.
#[test]
fn names_are_bounded_in_bytes() {
    let mut fixture = AggregatorFixture::new();
    let names: String = (0..3).map(|name| format!("{name}{}:1|ms\n", "x".repeat(2_000))).collect();
    for _ in 0..2 {
        assert_eq!(fixture.send("web1", &names), ["no_memory"]);
        fixture.flush();
    }
    assert!(fixture.send("web2", &names).is_empty());
}

/// Tags can neither replace the labels of a flush nor each other.
#[test]
fn no_tag_is_lost() {
    let mut fixture = AggregatorFixture::new();
    fixture.send("web1", "a:1|g|#team:y,node:db,team:x");
    assert_values(&fixture.flush(), &[("a exported_node=db team=x,y", 1.0)]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// No input panics, in the parser or in a flush.
    #[test]
    fn any_line_is_added_or_dropped(
        lines in "(a?(:[+-]?[0-9]{0,3}|\\|(c|g|ms|s|@0?\\.?[0-9]|#|c:|T)|[;=,:|é]|e308|\\PC){0,8}\n){1,4}",
    ) {
        let mut fixture = AggregatorFixture::new();
        fixture.send("web1", &lines);
        fixture.flush();
    }
}
