//! Converts what a `prometheus.yml` says about all alerts: `alerting` and `global.external_labels`.

use super::rule_groups::{duration, name_remaining_keys, text_map};
use super::scrape_jobs::scalars::{is_unset, list, mapping, text, texts};
use super::scrape_jobs::{convert_rule, take_secret};
use reqwest::Url;
use serde_json::{Map, Value, json};
use service_metrics_alerts::Alertmanager;
use std::path::Path;

/// The switches of Prometheus' HTTP client that make no difference to an Alertmanager.
const IGNORED_KEYS: [&str; 1] = ["enable_http2"];

/// The fields of `PUT /v1/metrics/alerting` that `config` sets. Its paths are relative to `directory`.
pub(super) fn convert_alerting(
    config: &Value,
    directory: &Path,
    unapplied: &mut Vec<String>,
) -> Result<Map<String, Value>, String> {
    let labels = text_map("global.external_labels", &config["global"]["external_labels"])?;
    for (name, _) in labels.iter().filter(|(_, value)| value.contains('$')) {
        unapplied.push(format!(
            "global.external_labels.{name} is taken as it is written: environment variables are not expanded"
        ));
    }
    let mut keys = mapping("alerting", &config["alerting"])?;
    let [rules, entries] =
        ["alert_relabel_configs", "alertmanagers"].map(|key| keys.remove(key).unwrap_or_default());
    let rules = list("alerting.alert_relabel_configs", &rules)?
        .iter()
        .map(convert_rule)
        .collect::<Result<Value, _>>();
    let rules = rules.map_err(|why| format!("alerting.alert_relabel_configs: {why}"))?;
    unapplied.extend(name_remaining_keys("alerting", &keys));
    let mut alertmanagers = Vec::new();
    for (index, entry) in list("alerting.alertmanagers", &entries)?.iter().enumerate() {
        let (place, mut remarks) = (format!("alerting.alertmanagers[{index}]"), Vec::new());
        alertmanagers
            .extend(convert_entry(entry, directory, &mut remarks).map_err(|why| format!("{place}: {why}"))?);
        unapplied.extend(remarks.iter().map(|remark| format!("{place}: {remark}")));
    }
    let fields = [
        ("external_labels", json!(labels)),
        ("alert_relabel_configs", rules),
        ("alertmanagers", json!(alertmanagers)),
    ];
    Ok(fields
        .into_iter()
        .filter(|(_, value)| !is_unset(value))
        .map(|(name, value)| (name.to_owned(), value))
        .collect())
}

fn convert_entry(
    entry: &Value,
    directory: &Path,
    remarks: &mut Vec<String>,
) -> Result<Vec<Alertmanager>, String> {
    let mut keys = mapping("it", entry)?;
    let mut token = take_secret(&mut keys, "bearer_token", directory, remarks)??;
    let mut take = |key: &str| keys.remove(key).unwrap_or_default();
    if !["", "v2"].contains(&text("api_version", &take("api_version"))?.as_str()) {
        remarks.push("api_version is not applied: alerts are sent by v2".to_owned());
    }
    if take("follow_redirects") == true {
        remarks.push("follow_redirects is not applied".to_owned());
    }
    let scheme = Some(text("scheme", &take("scheme"))?)
        .filter(|scheme| !scheme.is_empty())
        .unwrap_or("http".to_owned());
    let (prefix, timeout) =
        (text("path_prefix", &take("path_prefix"))?, duration("timeout", &take("timeout"))?);

    let (mut basic, mut header) =
        (mapping("basic_auth", &take("basic_auth"))?, mapping("authorization", &take("authorization"))?);
    let user = take_secret(&mut basic, "username", directory, remarks)??;
    let password = take_secret(&mut basic, "password", directory, remarks)??;
    token += &take_secret(&mut header, "credentials", directory, remarks)??;
    let kind = Some(text("authorization.type", &header.remove("type").unwrap_or_default())?)
        .filter(|kind| !kind.is_empty());
    let authorization =
        (!token.is_empty()).then(|| format!("{} {token}", kind.as_deref().unwrap_or("Bearer")));
    remarks.extend(
        [name_remaining_keys("basic_auth", &basic), name_remaining_keys("authorization", &header)].concat(),
    );

    let user_info = if user.is_empty() {
        String::new()
    } else {
        format!("{}:{}@", encode_all(&user), encode_all(&password))
    };
    let mut alertmanagers = Vec::new();
    for group in list("static_configs", &take("static_configs"))? {
        for address in texts("targets", &group["targets"])? {
            let url = format!("{scheme}://{user_info}{address}/{}", prefix.trim_matches('/'));
            if address.contains(['/', '@']) || Url::parse(&url).is_err() {
                return Err("a target must be HOST:PORT".to_owned());
            }
            alertmanagers.push(Alertmanager { url, authorization: authorization.clone(), timeout });
        }
    }
    keys.retain(|key, value| !IGNORED_KEYS.contains(&key.as_str()) && !is_unset(value));
    let advice = |key: &str| {
        if key.ends_with("_sd_configs") { ": name the addresses with --alertmanager" } else { "" }
    };
    remarks.extend(keys.keys().map(|key| format!("{key} is not applied{}", advice(key))));
    Ok(alertmanagers)
}

fn encode_all(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}
