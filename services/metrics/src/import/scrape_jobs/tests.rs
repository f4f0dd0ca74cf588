//! Jobs of a `prometheus.yml`, and the targets and sentences that they become.

use super::*;

fn convert(global: Value, job: Value, directory: &Path) -> (Value, String) {
    let mut whole = json!({"job_name": "web", "static_configs": [{"targets": ["a:81"]}]});
    whole.as_object_mut().unwrap().extend(job.as_object().unwrap().clone());
    let mut converted = convert_scrape_jobs(&json!({"global": global, "scrape_configs": [whole]}), directory);
    (
        converted.targets.pop().unwrap_or_default().1,
        [converted.unapplied, converted.invalid].concat().join("\n"),
    )
}

/// A target gets Prometheus' defaults, not flotilla's, and the job's keys win over the global ones.
#[test]
fn jobs_keep_their_meaning() {
    let global =
        json!({"scrape_timeout": "20s", "sample_limit": 7, "label_limit": 9, "evaluation_interval": "5s"});
    let job = json!({
        "job_name": "shop/web",
        "scrape_interval": "15s",
        "sample_limit": 8,
        "body_size_limit": "2MB",
        "metrics_path": "a?b",
        "params": {"port": [80]},
        "honor_labels": true,
        "enable_compression": true,
        "basic_auth": {"username": "ann", "password": 1234},
        "static_configs": [{"targets": ["a:81"], "labels": {"rack": 7}}, {"targets": null}],
        "metric_relabel_configs": [{"action": "Replace", "target_label": "id", "replacement": null}],
    });
    let expected = json!({
        "labels": {"job": "shop/web"},
        "interval_ms": 15_000,
        "timeout_ms": 15_000,
        "sample_limit": 8,
        "label_limit": 9,
        "body_size_limit": 2 << 20,
        "path": "/a%3Fb",
        "params": {"port": ["80"]},
        "honor_labels": true,
        "follow_redirects": true,
        "metric_name_escaping_scheme": "allow-utf-8",
        "basic_auth": {"username": "ann", "password": "1234"},
        "static_configs": [{"targets": ["a:81"], "labels": {"rack": "7"}}],
        "metric_relabel_configs": [{"action": "replace", "target_label": "id", "replacement": ""}],
    });
    assert_eq!(convert(global, job, Path::new(".")), (expected, String::new()));
    assert_eq!(convert(Value::Null, json!({}), Path::new(".")).0["interval_ms"], 60_000);
    assert!(target_name("a/b") != target_name("a b") && target_name(&"ü".repeat(200)).len() == 100);
}

/// A key that is not applied is named, and the job is left out unless it stores the same series without it.
#[test]
fn unapplied_keys_are_named() {
    for (job, is_imported, named) in [
        (json!({"scrape_protocols": ["PrometheusProto"]}), true, "scrape_protocols"),
        (json!({"dns_sd_configs": [{"names": ["a"]}]}), true, "dns_sd_configs"),
        (json!({"dns_sd_configs": [{"names": ["a"]}], "static_configs": []}), false, "dns_sd_configs"),
        (
            json!({"tls_config": {"ca_file": "ca"}, "proxy_url": "http://p"}),
            false,
            "proxy_url is not supported; tls_config",
        ),
        (json!({"authorization": {"type": "Token", "credentials": "s3cret"}}), false, "authorization.type"),
        (json!({"basic_auth": {"username": "a", "password_ref": "b"}}), false, "basic_auth.password_ref"),
        (json!({"honour_labels": true}), false, "honour_labels"),
        (json!({"honor_labels": "perhaps"}), false, "honor_labels"),
        (json!({"scrape_interval": "2h"}), false, "interval_ms"),
        (json!({"target_limit": 1, "static_configs": [{"targets": ["a", "b"]}]}), false, "target_limit"),
        (
            json!({"static_configs": [{"targets": ["a"], "labels": {"version": 1.10}}]}),
            false,
            "version must be in quotes",
        ),
        (json!({"relabel_configs": [{"action": "drop", "regexp": "a"}]}), false, "regexp"),
    ] {
        let (target, unapplied) = convert(Value::Null, job, Path::new("."));
        assert!(unapplied.contains(named) && !unapplied.contains("s3cret"), "{named}: {unapplied}");
        assert_eq!(target.is_object(), is_imported, "{unapplied}");
    }
    assert!(
        convert(json!({"query_log_file": "a"}), json!({}), Path::new("."))
            .1
            .starts_with("global.query_log_file")
    );
}

/// Files of addresses and secrets are read relative to the configuration, however they were saved, and only once.
#[test]
fn files_are_read_once() {
    let directory = tempfile::tempdir().unwrap();
    for (name, content) in [
        ("a.json", "\u{feff}[{\"targets\": [\"b:82\"]}]"),
        ("b.yml", "- targets: ['c:83']\r\n  labels: {dc: x}\r\n"),
        ("token", "s3cret\n"),
    ] {
        std::fs::write(directory.path().join(name), content).unwrap();
    }
    let job = json!({"file_sd_configs": [{"files": ["*.json", "b.yml", "c.yml"]}], "authorization": {"credentials_file": "token"}});
    let (target, unapplied) = convert(Value::Null, job.clone(), directory.path());
    assert_eq!((check_target("web", &target), &target["bearer_token"]), (Ok(3), &json!("s3cret")));
    assert_eq!(target["static_configs"][2]["labels"]["dc"], "x");
    assert_eq!(
        (unapplied.matches("is read once").count(), unapplied.matches("no file c.yml").count()),
        (3, 1)
    );
    std::fs::write(directory.path().join("c.json"), "[").unwrap();
    assert!(convert(Value::Null, job, directory.path()).1.contains("is not imported: cannot read"));
}

/// A file that cannot be read costs its job, and does not stop the import.
#[test]
fn an_unreadable_file_is_no_mistake() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("torn.json"), "[").unwrap();
    for (key, value) in [
        ("bearer_token_file", json!("missing")),
        ("basic_auth", json!({"username_file": "missing", "password": "p"})),
        ("file_sd_configs", json!([{"files": ["torn.json"]}])),
    ] {
        let mut job = json!({"job_name": "web", "static_configs": [{"targets": ["a:81"]}]});
        job[key] = value;
        let converted = convert_scrape_jobs(&json!({"scrape_configs": [job]}), directory.path());
        assert!(converted.invalid.is_empty() && converted.targets.is_empty(), "{key}");
        assert!(converted.unapplied.concat().contains("is not imported: cannot read"), "{key}");
    }
}
