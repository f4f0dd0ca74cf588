//! Pages, and their samples.

use super::ExpositionFormat::{OpenMetrics, Prometheus};
use super::*;
use proptest::prelude::*;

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

/// Only the bound of a declared histogram or summary is normalised.
#[test]
fn bounds_are_normalised_by_type() {
    let line = "a{le=\"1\",quantile=\"0\"} 1\n";
    let page = format!(
        "{line}# TYPE a histogram\n# HELP a summary\n{line}#\tTYPE \"a b\" summary\n{line}# TYPE a gauge\n{line}"
    );
    let bounds = parse_page(page.as_bytes(), Prometheus).map(Result::unwrap).map(|mut sample| {
        sample.normalize_bound();
        format!("{} {}", sample.labels[1].1, sample.labels[2].1)
    });
    assert_eq!(Vec::from_iter(bounds), ["1 0", "1.0 0", "1 0.0", "1 0"]);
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
