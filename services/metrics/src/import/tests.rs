//! Imports of files in a temporary folder, against a made-up cluster.

use super::inputs::{ImportContents, ReadOptions};
use super::manifest::ImportManifestList;
use super::plan::{ClusterContents, ImportPlan, ReceiverOptions};
use super::yaml::{parse_documents, parse_target};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use service_metrics_alerts::QueryLanguage;
use service_metrics_scrape::check_mistakes;
use std::fs;

const RULES: &str = "
groups:
- name: hosts
  partial_response_strategy: abort
  rules:
  - &down {alert: Down, expr: up == 0, for: 1w, labels: {version: 1.10, country: NO, code: 007, rank: 1, none: }}
  - {<<: *down, alert: StillDown}
  - {record: one, expr: 1}
";

const CONFIG: &str = "
global: {evaluation_interval: 30s, external_labels: {site: north}}
rule_files: [rules/*.yml]
remote_write: [{url: 'http://127.0.0.1:1'}]
scrape_configs: [{job_name: node, honor_labels: yes, static_configs: [{targets: ['127.0.0.1:1']}]}]
alerting:
  alertmanagers:
  - {path_prefix: /am/, basic_auth: {username: a, password: '@'}, static_configs: [{targets: ['127.0.0.1:2']}], dns_sd_configs: [{}]}
";

/// Reads the first of `files`, or their folder if its content is empty.
fn read(files: &[(&str, &[u8])]) -> ImportContents {
    read_with_prefix(files, None)
}

fn read_with_prefix(files: &[(&str, &[u8])], prefix: Option<String>) -> ImportContents {
    let folder = tempfile::tempdir().unwrap();
    if files[0].0.ends_with('/') {
        fs::create_dir(folder.path().join(files[0].0)).unwrap();
    }
    for (name, content) in files.iter().filter(|(name, _)| !name.ends_with('/')) {
        fs::create_dir_all(folder.path().join(name).parent().unwrap()).unwrap();
        fs::write(folder.path().join(name), content).unwrap();
    }
    ImportContents::read(
        &[folder.path().join(files[0].0)],
        &ReadOptions { root: Some(folder.path().to_owned()), prefix, language: None },
    )
}

#[track_caller]
fn check_endings(sentences: &[String], endings: &[&str]) {
    let is_expected = sentences.len() == endings.len()
        && sentences.iter().zip(endings).all(|(it, ending)| it.ends_with(ending));
    assert!(is_expected, "{sentences:#?}");
}

/// A `prometheus.yml` brings its rule files, jobs and Alertmanagers. Scalars keep their spelling, and every other key is named.
#[test]
fn a_configuration_is_applied_or_named() {
    let contents = read(&[("prometheus.yml", CONFIG.as_bytes()), ("rules/a.yml", RULES.as_bytes())]);
    check_endings(&[contents.errors.clone(), contents.invalid.clone()].concat(), &[]);
    let unapplied = [
        "remote_write is not applied",
        "group hosts: partial_response_strategy is not applied",
        "dns_sd_configs is not applied: name the addresses with --alertmanager",
    ];
    check_endings(&contents.unapplied, &unapplied);
    let group = &json!(contents.rule_files["rules/a.yml"])["groups"][0];
    let labels = json!({"version": "1.10", "country": "NO", "code": "007", "rank": "1", "none": ""});
    assert_eq!(
        group["rules"][1],
        json!({"alert": "StillDown", "expr": "up == 0", "for": "7d", "labels": labels})
    );
    assert_eq!((&group["interval"], &group["rules"][2]["expr"]), (&json!("30s"), &json!("1")));
    assert_eq!(contents.targets["node"]["honor_labels"], true);
    let alerting = json!({"external_labels": {"site": "north"}, "alertmanagers": [{"url": "http://%61:%40@127.0.0.1:2/am"}]});
    assert_eq!(json!(contents.alerting), alerting);
}

/// A folder's rule files and PrometheusRules are found, in any encoding, and each file's queries decide its language.
#[test]
fn folders_are_searched() {
    let file = |expr: &str| format!("groups: [{{name: g, rules: [{{alert: A, expr: '{expr}'}}]}}]\r\n");
    let utf16 = Vec::from_iter(format!("\u{feff}{}", file("up")).encode_utf16().flat_map(u16::to_le_bytes));
    let resources =
        "kind: Service\n---\nkind: PrometheusRule\nmetadata: {name: r, namespace: n}\nspec: {groups: []}";
    let contents = read(&[
        ("d/", b""),
        ("d/a/windows.yml", &utf16),
        ("d/both.yml", file(r#"rate({app="x"}[5m])"#).as_bytes()),
        ("d/invalid.yml", file("rate(").as_bytes()),
        ("d/kubernetes.yaml", resources.as_bytes()),
        ("d/loki.yaml", file(r#"rate({app="x"} |= "panic" [5m])"#).as_bytes()),
        ("d/other.yaml", b"kind: Service"),
    ]);
    let names = ["PrometheusRule/n/r", "d/a/windows.yml", "d/invalid.yml", "d/loki.yaml"];
    assert_eq!(
        (Vec::from_iter(contents.rule_files.keys().map(String::as_str)), contents.passed_over),
        (names.to_vec(), 1)
    );
    assert_eq!(contents.rule_files["d/loki.yaml"].language, QueryLanguage::Logql);
    check_endings(&contents.errors, &["add --language promql or --language logql"]);
    assert!(contents.invalid[0].contains("invalid.yml: group g: rule A: expr: 1:"), "{:?}", contents.invalid);
}

/// What has left a path is deleted last, unless another path has it too, and the receivers of earlier imports stay.
#[test]
fn a_second_import_deletes_what_has_left() {
    let summary =
        |name| json!({"name": name, "groups": [], "rules": 0, "language": "promql", "webhook": "http://a/…"});
    let before = json!({"rule_files": ["rules/a.yml", "rules/gone.yml", "shared.yml"], "targets": ["old"], "alerting": ["alertmanagers"]});
    let cluster = ClusterContents {
        rule_files: serde_json::from_value(json!(
            ["rules/a.yml", "rules/gone.yml", "shared.yml", "own.yml"].map(summary)
        ))
        .unwrap(),
        targets: ["old", "own"].map(str::to_owned).into(),
        alerting: serde_json::from_value(
            json!({"alertmanagers": [{"url": "http://a"}], "external_url": "http://b"}),
        )
        .unwrap(),
        manifests: serde_json::from_value(
            json!({"imports": {"p.yml": before, "q.yml": {"rule_files": ["shared.yml"]}}}),
        )
        .unwrap(),
    };
    let contents = read(&[
        ("p.yml", b"rule_files: [rules/*]"),
        ("rules/a.yml", RULES.as_bytes()),
        ("rules/new.yml", b""),
    ]);
    let plan = ImportPlan::new(contents, &cluster, &ReceiverOptions::default());
    let requests = plan
        .changes
        .iter()
        .map(|it| format!("{} {}", if it.body.is_some() { "PUT" } else { "DELETE" }, it.name));
    let expected = "PUT p.yml, PUT alerting, PUT rules/a.yml, PUT rules/new.yml, DELETE rules/gone.yml, DELETE old, PUT p.yml";
    assert_eq!(Vec::from_iter(requests).join(", "), expected);
    let body = |index: usize| -> &Value { plan.changes[index].body.as_ref().unwrap() };
    assert_eq!((body(1), &body(2)["webhook"]), (&json!({"external_url": "http://b"}), &json!("http://a/…")));
    let warnings = [
        "shared.yml has left p.yml, but stays because the import of q.yml has it too",
        "import again with --webhook",
    ];
    check_endings(&plan.warnings, &warnings);
    check_endings(&plan.suspicious_deletions, &[]);
}

/// The plan for `second` at a cluster that has imported `first`.
fn plan_after(first: &[(&str, &[u8])], second: ImportContents) -> ImportPlan {
    let first = read(first);
    let summaries = first
        .rule_files
        .keys()
        .map(|name| json!({"name": name, "groups": [], "rules": 1, "language": "promql"}));
    let cluster = ClusterContents {
        rule_files: serde_json::from_value(summaries.collect()).unwrap(),
        targets: first.targets.into_keys().collect(),
        manifests: ImportManifestList { imports: first.manifests },
        ..ClusterContents::default()
    };
    ImportPlan::new(second, &cluster, &ReceiverOptions::default())
}

/// Emptied and misspelt files, an empty folder and another repository are told from the removal of a file.
#[test]
fn accidental_deletions_are_noticed() {
    let (emptied, replaced) = ("not recognized as a rule file", "use --prefix");
    let check = |first: &[(&str, &[u8])], second: &[(&str, &[u8])], endings: &[&str]| {
        check_endings(&plan_after(first, read(second)).suspicious_deletions, endings);
    };
    let (rules, empty) = (RULES.as_bytes(), &b""[..]);
    let (folder, a, b, config) =
        (("d/", empty), ("d/a.yml", rules), ("d/b.yml", rules), ("p.yml", CONFIG.as_bytes()));
    check(&[config, ("rules/a.yml", rules)], &[("p.yml", empty)], &[replaced]);
    check(&[config, ("rules/a.yml", rules)], &[config, ("rules/a.yml", empty)], &[emptied]);
    check(&[a], &[("d/a.yml", empty)], &[emptied]);
    check(&[folder, a, b], &[folder, a, ("d/b.yml", b"group: []")], &[emptied]);
    check(
        &[folder, a, ("d/b.yml", b"{kind: PrometheusRule, spec: {}}")],
        &[folder, a, ("d/b.yml", empty)],
        &[emptied],
    );
    check(&[folder, a], &[folder], &[replaced]);
    check(&[folder, a], &[folder, b], &[replaced]);
    check(&[folder, a, b], &[folder, a, ("d/other.yml", b"kind: Service")], &[]);
    let apart = plan_after(&[folder, a], read_with_prefix(&[folder, b], Some("team".to_owned())));
    assert_eq!(
        Vec::from_iter(apart.changes.iter().map(|change| change.name.as_str())),
        ["team/d", "team/d/b.yml"]
    );
}

/// No document of a file with rules is left out in silence.
#[test]
fn every_document_is_applied_or_named() {
    let resource = "{kind: PrometheusRule, metadata: {name: r}, spec: {group: [1]}}";
    let documents = [resource, "{kind: PrometheusRules, spec: {groups: []}}", "group: []", "kind: Service"];
    let contents = read(&[("a.yml", documents.join("\n---\n").as_bytes())]);
    check_endings(
        &contents.invalid,
        &["has no spec.groups", "its kind is not PrometheusRule", "neither `groups` nor `kind`"],
    );
    check_endings(
        &contents.unapplied,
        &["spec: group is not applied", "document 4: the kind Service is not applied"],
    );
    let twice = read(&[("a.yml", [resource; 2].join("\n---\n").as_bytes())]);
    check_endings(&twice.errors, &["it defines PrometheusRule/r twice"]);
}

/// A job with a mistake is invalid. One that only flotilla cannot scrape is named, and stops nothing.
#[test]
fn mistakes_in_jobs_are_invalid() {
    let counts = |config: &str| {
        let contents = read(&[("p.yml", config.as_bytes())]);
        (contents.invalid.len(), contents.unapplied.len(), contents.targets.len())
    };
    let job = |keys: &str| {
        counts(&format!("scrape_configs: [{{job_name: a, static_configs: [{{targets: [a]}}], {keys}}}]"))
    };
    for keys in [
        "relabel_configs: [{action: kepe}]",
        "metric_relabel_configs: [{action: drop, regex: '('}]",
        "honour_labels: true",
        "scheme: htp",
        "scrape_timeout: 2m",
        "proxy_url: p, scrape_interval: soon",
    ] {
        assert_eq!(job(keys), (1, 0, 0), "{keys}");
    }
    for keys in ["proxy_url: p", "scrape_interval: 2h", "authorization: {type: Token, credentials: a b}"] {
        assert_eq!(job(keys), (0, 1, 0), "{keys}");
    }
    for config in [
        "global: [a]",
        "scrape_configs: [{scheme: http}]",
        "scrape_configs: [{job_name: a, static_config: [a]}]",
    ] {
        assert_eq!(counts(config), (1, 0, 0), "{config}");
    }
}

/// An extension counts in any case, and a JSON file is named if it has rules.
#[test]
fn no_rule_file_of_a_folder_is_skipped_in_silence() {
    let rules = &br#"{"groups": [{"name": "g", "rules": [{"alert": "A", "expr": "up"}]}]}"#[..];
    let contents = read(&[("d/", b""), ("d/B.YML", rules), ("d/c.json", rules), ("d/other.json", b"{")]);
    assert!(contents.rule_files.contains_key("d/B.YML") && contents.errors.is_empty());
    check_endings(&contents.unapplied, &["c.json is not applied: give a JSON file by its own path"]);
}

/// A target's scalars are read by the types of its fields, and a mistake is named by its key.
#[test]
fn a_target_takes_unquoted_texts() {
    let text = "interval_ms: 5000\nhonor_labels: yes\nparams: {port: [80]}\n\
                labels: {rack: 7, country: no, version: 1.10, honor_x: true, rate_limit: 5}\n\
                relabel_configs: [{action: hashmod, regex: 200, modulus: 4, target_label: a}]";
    let expected = json!({
        "interval_ms": 5_000, "honor_labels": true, "params": {"port": ["80"]},
        "labels": {"rack": "7", "country": "no", "version": "1.10", "honor_x": "true", "rate_limit": "5"},
        "relabel_configs": [{"action": "hashmod", "regex": "200", "modulus": 4, "target_label": "a"}],
    });
    assert_eq!(Value::from(parse_target(text).unwrap()), expected);
    let wrong = Value::from(parse_target("labels: {rack: [7]}").unwrap());
    assert!(check_mistakes(&wrong).unwrap_err().to_string().starts_with("labels.rack: "));
}

/// No mutation of a valid file panics.
#[test]
fn mutated_files_do_no_harm() {
    let mut random = StdRng::seed_from_u64(1);
    for round in 0..1_500 {
        let mut text = Vec::from([RULES, CONFIG][round % 2]);
        for _ in 0..random.random_range(1..4) {
            let (at, from) = (random.random_range(0..text.len()), random.random_range(0..text.len()));
            text[at] = text[from];
        }
        for document in parse_documents(&String::from_utf8_lossy(&text)).unwrap_or_default() {
            let groups = document["groups"].as_array().map_or(&[][..], Vec::as_slice);
            drop(super::rule_groups::convert_groups(groups, Default::default(), None));
            drop(super::alerting_section::convert_alerting(
                &document,
                "/nonexistent".as_ref(),
                &mut Vec::new(),
            ));
        }
    }
}
