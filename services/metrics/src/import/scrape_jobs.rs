//! Converts the scrape jobs of a `prometheus.yml` to targets.
//!
//! Every key is applied or named. A job is left out if, without one of its keys, it would reach other servers or store other series.
//! A job with a mistake is invalid, which stops the import as an invalid rule does.

mod discovery;
pub(super) mod scalars;
#[cfg(test)]
mod tests;

use common::text::read_text_file;
use scalars::{duration_ms, is_unset, list, mapping, size_bytes, text, texts};
use serde_json::{Map, Value, json};
use service_metrics_scrape::{TARGET_NAME_BYTES_MAX, check_mistakes, check_target, is_target_name_letter};
use service_recipes::stable_hash;
use std::collections::BTreeSet;
use std::path::Path;

const INTERVAL_MS_DEFAULT: u64 = 60_000;
const TIMEOUT_MS_DEFAULT: u64 = 10_000;
const SECRET_BYTES_MAX: usize = 64 << 10;

/// The keys of `global` that are defaults for jobs, and that a target has.
const INHERITED_KEYS: [&str; 10] = [
    "scrape_interval",
    "scrape_timeout",
    "body_size_limit",
    "sample_limit",
    "target_limit",
    "label_limit",
    "label_name_length_limit",
    "label_value_length_limit",
    "metric_name_validation_scheme",
    "metric_name_escaping_scheme",
];

/// The keys of `global` that belong to rules.
const RULE_KEYS: [&str; 3] = ["evaluation_interval", "rule_query_offset", "external_labels"];

/// The keys that Prometheus knows, and without which a job cannot be scraped.
const UNSUPPORTED_KEYS: [&str; 6] =
    ["http_headers", "no_proxy", "oauth2", "proxy_connect_header", "proxy_from_environment", "proxy_url"];

const TEXT_ONLY: &str = "pages are read as text, and histograms are stored as classic buckets";

/// The keys that a job can do without: the values that flotilla follows anyway, and what it does in place of others.
const OPTIONAL_KEYS: [(&str, &[&str], &str); 13] = [
    ("always_scrape_classic_histograms", &["true", "false"], TEXT_ONLY),
    ("convert_classic_histograms_to_nhcb", &["false"], TEXT_ONLY),
    ("enable_compression", &["true"], "every scrape accepts gzip"),
    ("enable_http2", &["false"], "scrapes use HTTP/1.1"),
    ("extra_scrape_metrics", &["false"], "only the five usual series describe a scrape"),
    (
        "fallback_scrape_protocol",
        &["PrometheusText0.0.4", "PrometheusText1.0.0"],
        "a page of an unknown type is read in Prometheus' text format",
    ),
    ("keep_dropped_targets", &["0"], "all dropped addresses are listed"),
    ("native_histogram_bucket_limit", &["0"], TEXT_ONLY),
    ("native_histogram_min_bucket_factor", &["0"], TEXT_ONLY),
    ("query_log_file", &[], "queries are not logged"),
    ("scrape_failure_log_file", &[], "`flotilla metrics target list` shows each last error"),
    ("scrape_native_histograms", &["false"], TEXT_ONLY),
    ("scrape_protocols", &[], "scrapes ask for Prometheus' text format, and then for OpenMetrics"),
];

/// The scrape jobs of a file.
#[derive(Default)]
pub(super) struct ConvertedJobs {
    /// The name and the body of each `PUT /v1/metrics/targets/NAME`.
    pub(super) targets: Vec<(String, Value)>,
    /// A sentence for each thing that is not applied.
    pub(super) unapplied: Vec<String>,
    /// A sentence for each job or section with a mistake.
    pub(super) invalid: Vec<String>,
}

/// One job while it is converted. An error of its methods is a mistake in the job.
struct JobConversion<'a> {
    /// The keys that are not converted yet.
    keys: Map<String, Value>,
    directory: &'a Path,
    target: Map<String, Value>,
    /// What is not applied although the job is.
    remarks: Vec<String>,
    /// Why the job is left out although it is valid.
    unsupported: Vec<String>,
}

/// `config` is a whole `prometheus.yml`, and its paths are relative to `directory`.
pub(super) fn convert_scrape_jobs(config: &Value, directory: &Path) -> ConvertedJobs {
    let (mut converted, mut names) = (ConvertedJobs::default(), BTreeSet::new());
    let sections = mapping("global", &config["global"])
        .and_then(|global| Ok((global, list("scrape_configs", &config["scrape_configs"])?)));
    let (global, jobs) = match sections {
        Ok(sections) => sections,
        Err(why) => {
            return ConvertedJobs { invalid: vec![format!("no job is imported: {why}")], ..converted };
        }
    };
    let (defaults, others): (Map<_, _>, _) =
        global.into_iter().partition(|(key, _)| INHERITED_KEYS.contains(&&**key));
    for (key, value) in
        others.iter().filter(|(key, value)| !RULE_KEYS.contains(&key.as_str()) && !is_unset(value))
    {
        let remark = remark_on_optional(key, value)
            .unwrap_or_else(|| Some(format!("{key} is not applied: it is unknown")));
        converted.unapplied.extend(remark.map(|remark| format!("global.{remark}")));
    }
    for (index, job) in jobs.iter().enumerate() {
        let result = match text("job_name", &job["job_name"]) {
            Ok(name) if name.is_empty() => {
                Err(format!("scrape_configs[{index}] is not imported: it has no job_name"))
            }
            Ok(name) if !names.insert(name.clone()) => {
                Err(format!("job {name:?} is not imported again: it occurs twice"))
            }
            Ok(name) => converted
                .add_job(&name, job, &defaults, directory)
                .map_err(|why| format!("job {name:?} is not imported: {why}")),
            Err(why) => Err(format!("scrape_configs[{index}] is not imported: {why}")),
        };
        converted.invalid.extend(result.err());
    }
    converted
}

impl ConvertedJobs {
    fn add_job(
        &mut self,
        job_name: &str,
        job: &Value,
        defaults: &Map<String, Value>,
        directory: &Path,
    ) -> Result<(), String> {
        let mut keys = mapping("a job", job)?;
        keys.retain(|key, value| key != "job_name" && !is_unset(value));
        let mut job = JobConversion {
            keys,
            directory,
            target: Map::new(),
            remarks: Vec::new(),
            unsupported: Vec::new(),
        };
        let name = target_name(job_name);
        if name != job_name {
            job.target.insert("labels".to_owned(), json!({"job": job_name}));
        }
        job.convert_times(defaults)?;
        job.convert_names(defaults);
        let target_limit = job.convert_limits(defaults)?;
        job.convert_request()?;
        job.convert_credentials()?;
        job.convert_rules()?;
        job.convert_addresses()?;
        job.review_remaining_keys()?;
        let target = Value::from(job.target);
        check_mistakes(&target)?;
        if job.unsupported.is_empty() {
            job.unsupported.extend(match check_target(&name, &target) {
                Ok(endpoints) if (1..endpoints as u64).contains(&target_limit) => {
                    Some(format!("its {endpoints} addresses exceed target_limit"))
                }
                checked => checked.err().map(String::from),
            });
        }
        if !job.unsupported.is_empty() {
            self.unapplied.push(format!("job {job_name:?} is not imported: {}", job.unsupported.join("; ")));
            return Ok(());
        }
        self.unapplied.extend(job.remarks.iter().map(|remark| format!("job {job_name:?}: {remark}")));
        self.targets.push((name, target));
        Ok(())
    }
}

impl JobConversion<'_> {
    /// Null if the key is missing.
    fn take(&mut self, key: &str) -> Value {
        self.keys.remove(key).unwrap_or_default()
    }

    /// Zero also stands for the global value.
    fn take_or_inherit(&mut self, key: &str, defaults: &Map<String, Value>) -> Value {
        let own = Some(self.take(key)).filter(|value| !value.is_null() && *value != 0);
        own.or_else(|| defaults.get(key).cloned()).unwrap_or_default()
    }

    fn set(&mut self, field: &str, value: Value) {
        if !is_unset(&value) {
            self.target.insert(field.to_owned(), value);
        }
    }

    fn convert_times(&mut self, defaults: &Map<String, Value>) -> Result<(), String> {
        let global = |key| duration_ms(key, defaults.get(key).unwrap_or(&Value::Null));
        let global_interval_ms = global("scrape_interval")?.unwrap_or(INTERVAL_MS_DEFAULT);
        let global_timeout_ms =
            global("scrape_timeout")?.unwrap_or(TIMEOUT_MS_DEFAULT.min(global_interval_ms));
        let interval_ms =
            duration_ms("scrape_interval", &self.take("scrape_interval"))?.unwrap_or(global_interval_ms);
        let timeout_ms = duration_ms("scrape_timeout", &self.take("scrape_timeout"))?;
        self.set("interval_ms", interval_ms.into());
        self.set("timeout_ms", timeout_ms.unwrap_or(global_timeout_ms.min(interval_ms)).into());
        Ok(())
    }

    fn convert_names(&mut self, defaults: &Map<String, Value>) {
        let is_legacy = self.take_or_inherit("metric_name_validation_scheme", defaults) == "legacy";
        if is_legacy {
            let remark =
                "metric_name_validation_scheme is only asked for: a page with other names does not fail";
            self.remarks.push(remark.to_owned());
        }
        let given =
            Some(self.take_or_inherit("metric_name_escaping_scheme", defaults)).filter(|it| !is_unset(it));
        let default = if is_legacy { "underscores" } else { "allow-utf-8" };
        self.set("metric_name_escaping_scheme", given.unwrap_or(default.into()));
    }

    /// Returns `target_limit`, or 0.
    fn convert_limits(&mut self, defaults: &Map<String, Value>) -> Result<u64, String> {
        for key in ["sample_limit", "label_limit", "label_name_length_limit", "label_value_length_limit"] {
            let limit = self.take_or_inherit(key, defaults);
            self.set(key, limit);
        }
        let bytes = size_bytes("body_size_limit", &self.take_or_inherit("body_size_limit", defaults))?;
        self.set("body_size_limit", json!(bytes));
        match self.take_or_inherit("target_limit", defaults) {
            Value::Null => Ok(0),
            limit => limit.as_u64().ok_or_else(|| "target_limit must be a number".to_owned()),
        }
    }

    fn convert_request(&mut self) -> Result<(), String> {
        self.set("follow_redirects", true.into());
        for key in
            ["scheme", "follow_redirects", "honor_labels", "honor_timestamps", "track_timestamps_staleness"]
        {
            let value = self.take(key);
            self.set(key, value);
        }
        let path = text("metrics_path", &self.take("metrics_path"))?;
        if !path.is_empty() {
            // Prometheus takes all of it for the path, and a target would find a query in it.
            let path = path.replace('%', "%25").replace('?', "%3F").replace('#', "%23");
            self.set("path", format!("/{}", path.strip_prefix('/').unwrap_or(&path)).into());
        }
        let mut params = mapping("params", &self.take("params"))?;
        for values in params.values_mut() {
            *values = texts("a value of params", values)?.into();
        }
        self.set("params", params.into());
        Ok(())
    }

    fn convert_credentials(&mut self) -> Result<(), String> {
        let mut basic = mapping("basic_auth", &self.take("basic_auth"))?;
        if !basic.is_empty() {
            let (username, password) = (
                self.take_credential(&mut basic, "username")?,
                self.take_credential(&mut basic, "password")?,
            );
            self.review_remaining_credentials("basic_auth", &basic)?;
            if self.unsupported.is_empty() {
                self.set("basic_auth", json!({"username": username, "password": password}));
            }
        }
        let mut authorization = mapping("authorization", &self.take("authorization"))?;
        let scheme = text("authorization.type", &authorization.remove("type").unwrap_or_default())?;
        if !["", "bearer"].contains(&scheme.trim().to_ascii_lowercase().as_str()) {
            self.unsupported.push(format!("authorization.type can only be Bearer, not {scheme:?}"));
        }
        let mut legacy =
            Map::from_iter(["bearer_token", "bearer_token_file"].map(|key| (key.to_owned(), self.take(key))));
        let tokens = [
            self.take_credential(&mut authorization, "credentials")?,
            self.take_credential(&mut legacy, "bearer_token")?,
        ];
        self.review_remaining_credentials("authorization", &authorization)?;
        if tokens.iter().all(|token| !token.is_empty()) {
            return Err("it has both authorization and bearer_token".to_owned());
        }
        // The credentials of another type need not be a valid token.
        if self.unsupported.is_empty() {
            self.set("bearer_token", tokens.concat().into());
        }
        Ok(())
    }

    /// A file that cannot be read here is no mistake: it may exist only where Prometheus runs.
    fn take_credential(&mut self, section: &mut Map<String, Value>, key: &str) -> Result<String, String> {
        let secret = take_secret(section, key, self.directory, &mut self.remarks)?;
        Ok(secret.unwrap_or_else(|why| {
            self.unsupported.push(why);
            String::new()
        }))
    }

    fn review_remaining_credentials(
        &mut self,
        section: &str,
        keys: &Map<String, Value>,
    ) -> Result<(), String> {
        for (key, _) in keys.iter().filter(|(_, value)| !is_unset(value)) {
            if !key.ends_with("_ref") {
                return Err(format!("{section}.{key} is unknown"));
            }
            self.unsupported.push(format!("{section}.{key} is not supported"));
        }
        Ok(())
    }

    fn convert_rules(&mut self) -> Result<(), String> {
        for key in ["relabel_configs", "metric_relabel_configs"] {
            let rules = self.take(key);
            let convert = |(index, rule)| convert_rule(rule).map_err(|why| format!("{key}[{index}]: {why}"));
            self.set(key, list(key, &rules)?.iter().enumerate().map(convert).collect::<Result<_, _>>()?);
        }
        Ok(())
    }

    fn convert_addresses(&mut self) -> Result<(), String> {
        let mut groups = discovery::convert_static_groups(&self.take("static_configs"))?;
        let files = self.take("file_sd_configs");
        groups.extend(discovery::read_file_groups(
            &files,
            self.directory,
            &mut self.remarks,
            &mut self.unsupported,
        )?);
        groups.retain(|group| !group.targets.is_empty());
        for key in Vec::from_iter(self.keys.keys().filter(|key| key.ends_with("_sd_configs")).cloned()) {
            self.take(&key);
            self.remarks.push(format!(
                "{key} is not applied: list its addresses, or scrape a service of the registry"
            ));
        }
        if groups.is_empty() {
            self.unsupported.push("it lists no address".to_owned());
            self.unsupported.append(&mut self.remarks);
        }
        self.set("static_configs", json!(groups));
        Ok(())
    }

    fn review_remaining_keys(&mut self) -> Result<(), String> {
        for (key, value) in &self.keys {
            let is_off = |value: &Value| is_unset(value) || *value == false;
            match (key.as_str(), remark_on_optional(key, value)) {
                (_, Some(remark)) => self.remarks.extend(remark),
                ("proxy_from_environment", _) if is_off(value) => {}
                ("tls_config", _) if mapping(key, value)?.values().all(is_off) => {}
                ("tls_config", _) => self.unsupported.push(
                    "tls_config is not supported: scrapes verify servers by the nodes' trust store, and have no client certificate"
                        .to_owned(),
                ),
                (key, _) if UNSUPPORTED_KEYS.contains(&key) => {
                    self.unsupported.push(format!("{key} is not supported"));
                }
                _ => return Err(format!("{key} is unknown")),
            }
        }
        Ok(())
    }
}

/// `None` unless the key is optional, and then `None` if its value is followed anyway.
fn remark_on_optional(key: &str, value: &Value) -> Option<Option<String>> {
    let (_, followed, instead) = OPTIONAL_KEYS.iter().find(|(known, ..)| *known == key)?;
    let is_followed = text(key, value).is_ok_and(|value| followed.contains(&value.as_str()));
    Some((!is_followed).then(|| format!("{key} is not applied: {instead}")))
}

/// Takes `key` out of `section`, or else the content of the file that `key_file` names. The outer error is a mistake in `section`, and
/// the inner one says why that file cannot be read.
pub(super) fn take_secret(
    section: &mut Map<String, Value>,
    key: &str,
    directory: &Path,
    remarks: &mut Vec<String>,
) -> Result<Result<String, String>, String> {
    let file_key = format!("{key}_file");
    let [secret, file] = [key, &file_key].map(|key| text(key, &section.remove(key).unwrap_or_default()));
    match (secret?, file?) {
        (secret, file) if file.is_empty() => Ok(Ok(secret)),
        (secret, _) if !secret.is_empty() => Err(format!("it has both {key} and {file_key}")),
        (_, file) => {
            let content = read_text_file(directory.join(&file), SECRET_BYTES_MAX);
            remarks.push(format!("{file_key} is read once: import again after {file} changes"));
            let secret = content.map(|content| content.trim().to_owned());
            Ok(secret.map_err(|error| format!("cannot read {file_key} {file}: {error}")))
        }
    }
}

/// A field without a value is an empty text, not the field's default.
pub(super) fn convert_rule(rule: &Value) -> Result<Value, String> {
    let mut rule = mapping("a rule", rule)?;
    for (key, value) in &mut rule {
        *value = match key.as_str() {
            "modulus" => continue,
            "source_labels" => texts(key, value)?.into(),
            "action" => text(key, value)?.to_ascii_lowercase().into(),
            _ => text(key, value)?.into(),
        };
    }
    Ok(rule.into())
}

/// The job's name if a target can have it. Otherwise a hash keeps similar names apart.
pub(super) fn target_name(job_name: &str) -> String {
    let name = job_name.replace(|letter| !is_target_name_letter(letter), "_");
    if name == job_name && name.len() <= TARGET_NAME_BYTES_MAX && !name.starts_with('.') {
        return name;
    }
    let suffix = format!("-{:08x}", stable_hash(job_name.as_bytes(), 0) as u32);
    format!("{name:.length$}{suffix}", length = TARGET_NAME_BYTES_MAX - suffix.len())
}
