//! Targets, and the endpoints that they expand to.

use super::*;
use serde_json::{Value, json};

fn expand(definition: Value, instances: &[Value]) -> Arc<JobEndpoints> {
    let instances: Vec<Registration> = serde_json::from_value(json!(instances)).unwrap();
    let job = ScrapeJob::compile("web".to_owned(), serde_json::from_value(definition).unwrap()).unwrap();
    job.endpoints(instances.iter().map(Cow::Borrowed), 1_000)
}

fn describe(endpoints: &JobEndpoints) -> Vec<String> {
    endpoints.active.values().map(|endpoint| format!("{} {}", endpoint.url, endpoint.labels)).collect()
}

/// A URL keeps its spelling, and its host and port are its instance.
#[test]
fn urls_become_endpoints() {
    let endpoints =
        expand(json!({"urls": ["http://a:9100", "https://b/?z&a=%2f"], "labels": {"dc": "x"}}), &[]);
    let expected = [
        r#"http://a:9100/metrics {dc="x", instance="a:9100", job="web"}"#,
        r#"https://b/?z&a=%2f {dc="x", instance="b:443", job="web"}"#,
    ];
    assert_eq!(describe(&endpoints), expected);
    assert!(endpoints.active.values().all(|endpoint| endpoint.timeout().as_millis() == 900));
}

/// Instances that share an address are one endpoint, and an address can be nothing but a host, even through a rule.
#[test]
fn instances_become_endpoints() {
    let instances = ["::1", "::1", "c", "d/admin#"].map(|address| json!({"address": address, "port": 81}));
    let expected = [
        r#"http://[::1]:81/m?a=1 {instance="[::1]:81", job="web"}"#,
        r#"http://c:81/m?a=1 {instance="c:81", job="web"}"#,
    ];
    assert_eq!(describe(&expand(json!({"service": "web", "path": "/m?a=1"}), &instances)), expected);

    let rules = json!([
        {"action": "keep", "source_labels": ["__meta_registry_tags"], "regex": ".*,prod,.*"},
        {"source_labels": ["__meta_registry_metadata_metrics_at"], "target_label": "__address__"},
    ]);
    let instances = [("prod", "e:82"), ("test", "f:82"), ("prod", "g/admin#")]
        .map(|(tag, at)| json!({"address": "c", "port": 81, "tags": [tag], "meta": {"metrics-at": at}}));
    let endpoints = expand(json!({"service": "web", "relabel_configs": rules}), &instances);
    assert_eq!(describe(&endpoints), [r#"http://e:82/metrics {instance="e:82", job="web"}"#]);
    assert_eq!((endpoints.dropped.len(), endpoints.errors.len()), (1, 1));
}

/// Probes of one exporter share a target, whether it lists what to probe or the exporter's URLs.
#[test]
fn probes_share_an_exporter() {
    let name_instance = json!({"source_labels": ["__param_target"], "target_label": "instance"});
    let grouped = json!({
        "static_configs": [{"targets": ["https://a/x", "b"]}],
        "path": "/probe",
        "params": {"module": ["http", "more"]},
        "relabel_configs": [
            {"source_labels": ["__address__"], "target_label": "__param_target"},
            name_instance,
            {"target_label": "__address__", "replacement": "probe:9115"},
        ],
    });
    let expected = [
        r#"http://probe:9115/probe?module=http&module=more&target=b {instance="b", job="web"}"#,
        r#"http://probe:9115/probe?module=http&module=more&target=https%3A%2F%2Fa%2Fx {instance="https://a/x", job="web"}"#,
    ];
    assert_eq!(describe(&expand(grouped, &[])), expected);
    let urls = ["http://probe/?target=a", "http://probe/?target=b"];
    assert_eq!(check_target("web", &json!({"urls": urls, "relabel_configs": [name_instance]})), Ok(2));
    assert!(check_target("web", &json!({"urls": urls})).unwrap_err().to_string().contains("twice"));
}

/// A group's labels win over the target's, and choose its URL and times.
#[test]
fn groups_have_their_own_labels() {
    let own = json!({
        "dc": "y", "job": "db", "instance": "main", "__scheme__": "https", "__metrics_path__": "/a?b%", "__param_p": "2",
        "__scrape_interval__": "1m30s", "__tmp": "z",
    });
    let groups = json!([{"targets": ["a"]}, {"targets": ["b:81"], "labels": own}]);
    let endpoints =
        expand(json!({"static_configs": groups, "labels": {"dc": "x"}, "params": {"p": ["1"]}}), &[]);
    let expected = [
        r#"http://a/metrics?p=1 {dc="x", instance="a", job="web"}"#,
        r#"https://b:81/a%3Fb%25?p=2 {dc="y", instance="main", job="db"}"#,
    ];
    assert_eq!(describe(&endpoints), expected);
    assert_eq!(
        Vec::from_iter(endpoints.active.values().map(|it| format_duration(it.interval_ms))),
        ["1s", "1m30s"]
    );
}

/// A listed address that cannot be scraped is named, and a small definition cannot expand without bound.
#[test]
fn bad_addresses_are_refused() {
    let many = Vec::from_iter((0..5_000).map(|port| format!("a:{port}")));
    for (group, expected) in [
        (json!({"targets": ["http://a"]}), "cannot scrape http://a: the address"),
        (json!({"targets": ["u:p@a"]}), "the address"),
        (json!({"targets": [""]}), "the address"),
        (json!({"targets": ["a"], "labels": {"__scheme__": "file"}}), "scheme"),
        (json!({"targets": ["a"], "labels": {"__scrape_interval__": "1ms"}}), "__scrape_interval__"),
        (json!({"targets": ["a"], "labels": {"b": "c".repeat(3_000)}}), "labels"),
        (json!({"targets": many, "labels": {"__b": "c".repeat(300_000)}}), "bytes of labels"),
    ] {
        let why = check_target("web", &json!({"static_configs": [group]})).unwrap_err().to_string();
        assert!(why.contains(expected), "{why}");
    }
}
