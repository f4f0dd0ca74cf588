//! Pushes, and what they make of a group. tests/e2e has the routes, and the loss of a node.

use super::change::{PushMode, apply_push, plan_update};
use super::families::DecodedPush;
use super::group::{MetricGroup, PushingToken};
use super::listing::{describe_group, write_page};
use super::publisher::groups_to_publish;
use super::samples::batch_after_change;
use super::{GroupingKey, PushedFamilies, decode_delimited, decode_text};
use crate::fuzzing::GO_PUSH;
use crate::pushed_samples::test_meter;
use client::{Record, Revision, Version};
use serde_json::json;
use service_metrics_scrape::DecodeError;
use service_recipes::to_json;

fn decode(
    body: &[u8],
    format: fn(&[u8], &mut PushedFamilies<'_>) -> Result<(), DecodeError>,
) -> Result<DecodedPush, DecodeError> {
    let key = GroupingKey::parse("job/j/gone@base64/=").unwrap();
    let mut families = PushedFamilies::new(&key, &test_meter(64 << 20));
    format(body, &mut families)?;
    families.finish()
}

fn push(old: &MetricGroup, mode: PushMode, page: &str) -> MetricGroup {
    apply_push(old, mode, &decode(page.as_bytes(), decode_text).unwrap().families, 1_500).unwrap()
}

fn group(page: &str) -> MetricGroup {
    let empty = MetricGroup { labels: [("job".to_owned(), "j".to_owned())].into(), ..MetricGroup::default() };
    push(&empty, PushMode::ReplaceGroup, page)
}

/// A path gives the Pushgateway's labels, and one key whatever their order and encoding.
#[test]
fn paths_name_groups() {
    let key = |path| GroupingKey::parse(path).map(|key| key.record_keys()[2].clone());
    assert_eq!(key("job/a b/y/1,2/x/ü").unwrap(), "pushgateway/a+b/x,y/%C3%BC,1%2C2");
    assert_eq!(key("job@base64/YSBi/x@base64/w7w=/z@base64/=/y/1,2/job/other/"), key("job/a b/y/1,2/x/ü"));
    let long = format!("job/{}", "a".repeat(2_000));
    for path in [
        "job",
        "job/",
        "x/a",
        "job/a/b",
        "job/a/__b/c",
        "job/a/1/c",
        "job/a//c",
        "job@base64/=",
        "job/a/b@base64/*",
        &long,
    ] {
        assert!(key(path).is_err(), "{path}");
    }
}

/// POST replaces whole metrics by name and PUT the whole group. The series that they leave out end.
#[test]
fn pushes_replace_metrics_or_the_group() {
    let old =
        group("# TYPE a histogram\na_bucket{le=\"1\"} 1\na_sum 2\na_count 3\nb{c=\"1\"} 4\nb{c=\"2\"} 5\n");
    let ended = |mode| {
        let new = push(&old, mode, "b{c=\"1\",job=\"x\",gone=\"y\"} 6\npush_time_seconds 7");
        let update = plan_update(&old, &new).unwrap();
        assert!(update.added.is_empty() && new.series()[0].1 == 1.5);
        Vec::from_iter(update.ended.iter().map(|labels| labels.to_string().replace(r#"job="j""#, "")))
    };
    assert_eq!(ended(PushMode::ReplaceFamilies), [r#"b{c="2", }"#]);
    let all =
        [r#"a_bucket{, le="1.0"}"#, "a_sum{}", "a_count{}", r#"a_bucket{, le="+Inf"}"#, r#"b{c="2", }"#];
    assert_eq!(ended(PushMode::ReplaceGroup), all);
}

/// What the Pushgateway refuses is refused, and so is a group beyond its limits.
#[test]
fn bad_pushes_are_refused() {
    let decode = |page: &str| decode(page.as_bytes(), decode_text);
    assert!(decode("a 1 1500\n").unwrap().fault.unwrap().contains("timestamps"));
    let wide = format!("a{{b=\"{}\"}} 1", "c".repeat(5_000));
    for page in ["a 1\n<html>\n", "a 1\n# TYPE a gauge\n", &wide] {
        assert!(matches!(decode(page), Err(DecodeError::Malformed(_))), "{page:.20}");
    }
    assert!(matches!(decode(&"a 1\n".repeat(10_001)), Err(DecodeError::Node(_))));
    assert!(
        plan_update(&group(""), &group("a{job=\"x\"} 1\na{job=\"y\"} 2\n"))
            .is_err_and(|why| why.contains("twice"))
    );
}

/// Go's protobuf gives what its text would, and both listings show that.
#[test]
fn protobuf_equals_text() {
    let text = "# HELP orders_total Orders\\nso far.\n# TYPE orders_total counter\norders_total{city=\"Zürich\"} 7\n\
                # HELP size Size.\n# TYPE size summary\nsize{quantile=\"0.5\"} 4\nsize_sum 4\nsize_count 1\n\
                # HELP wait Wait.\n# TYPE wait histogram\nwait_bucket{le=\"1\"} 1\nwait_sum 3.5\nwait_count 2\n";
    let pushed = decode(&common::hex::decode(GO_PUSH).unwrap(), decode_delimited).unwrap();
    assert_eq!(pushed.families, decode(text.as_bytes(), decode_text).unwrap().families);
    let wait = json!({
        "time_stamp": "1970-01-01T00:00:01.5Z", "type": "HISTOGRAM", "help": "Wait.",
        "metrics": [{"labels": {"instance": "", "job": "j"}, "buckets": {"1": "1", "+Inf": "2"}, "sum": "3.5", "count": "2"}],
    });
    assert_eq!(describe_group(&group(text))["wait"], wait);
    assert_eq!(group(&write_page(&[group(text)])), group(text));
}

/// The record keeps its format, and is published unless it has just been given newer samples.
#[test]
fn records_are_published() {
    let stored = r#"{"labels":{"job":"j"},"pushed_ms":1500,"failed_ms":0,"families":{"a.b":{"type":"untyped","help":"","pushed_ms":1500,"lines":"{\"a.b\",c=\"\\n\"} NaN\n"}}}"#;
    assert_eq!(to_json(&group(r#"{c="\n","a.b"} nan"#)), stored);
    let records =
        [Record { key: "k".into(), value: stored.into(), version: Version(1), revision: Revision(1) }];
    assert_eq!([1_000, 2_000].map(|time_ms| groups_to_publish(&records, time_ms).len()), [0, 1]);
}

/// What an add-only token may not send: a PUT with no metric that the group would keep.
#[test]
fn empty_puts_are_recognised() {
    let empties = |mode: PushMode, page: &str| {
        mode.empties_group(&decode(page.as_bytes(), decode_text).unwrap().families)
    };
    for page in ["", "# TYPE a gauge\n", "push_time_seconds 1\n"] {
        assert!(empties(PushMode::ReplaceGroup, page) && !empties(PushMode::ReplaceFamilies, page), "{page}");
    }
    assert!(!empties(PushMode::ReplaceGroup, "a 1\n"));
}

/// A deletion that has stalled ends only the series that no later push has brought back.
#[test]
fn late_markers_spare_a_recreated_group() {
    let ended = Vec::from_iter(group("a 1\nb 2\n").series().into_iter().map(|(labels, _)| labels));
    let values = |current: Option<&MetricGroup>| {
        let batch = batch_after_change(current, &ended, 2_000);
        Vec::from_iter(batch.iter().map(|(_, sample)| (!sample.value.is_nan()).then_some(sample.value)))
    };
    assert_eq!(values(None), [None; 4]);
    assert_eq!(values(Some(&group("a 3\n"))), [Some(1.5), Some(0.0), Some(3.0), None]);
}

/// An add-only token replaces its own metrics and those of no token. A writer replaces any.
#[test]
fn add_only_tokens_spare_the_metrics_of_others() {
    let push_as = |name: &str, old: &MetricGroup, mode: PushMode, page: &str| {
        let mut families = decode(page.as_bytes(), decode_text).unwrap().families;
        let token = PushingToken { name: name.to_owned(), is_add_only: name != "writer" };
        families.values_mut().for_each(|family| family.pushed_by = Some(token.clone()));
        apply_push(old, mode, &families, 1_500).map_err(|error| error.code)
    };
    let (put, post) = (PushMode::ReplaceGroup, PushMode::ReplaceFamilies);
    let owned = push_as("web", &group("a 1\n"), put, "a 2\n").unwrap();
    assert!(to_json(&owned).ends_with(r#","pushed_by":{"name":"web","is_add_only":true}}}}"#));
    for (name, mode, page) in [("web", put, "b 3\n"), ("db", post, "b 3\n"), ("writer", put, "a 3\n")] {
        assert_eq!(push_as(name, &owned, mode, page).unwrap().is_add_only(), name != "writer");
    }
    for (mode, page) in [(put, "b 3\n"), (post, "a 3\n")] {
        assert_eq!(push_as("db", &owned, mode, page), Err(proto::Code::Forbidden));
    }
}
