//! Health checks: their definitions and results.

use client::Error;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};
use service_recipes::bad_request;
use std::collections::BTreeMap;
use std::fmt;

/// The minimum check interval, in ms.
const INTERVAL_MS_MIN: u64 = 1_000;

/// The maximum size of a check's output, in bytes.
const OUTPUT_BYTES_MAX: usize = 4 << 10;

/// The field of a check's `more` that holds its [`CheckOptions`](crate::CheckOptions).
pub(crate) const OPTIONS_FIELD: &str = "options";

/// The output of a TTL check whose last report has expired.
pub(crate) const TTL_EXPIRED_OUTPUT: &str = "TTL expired";

/// A health status. With several checks, the worst counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "Status")]
pub enum HealthStatus {
    /// Healthy.
    #[default]
    Passing,
    /// Working, but needs attention.
    Warning,
    /// Must not receive traffic.
    Critical,
}

impl fmt::Display for HealthStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        })
    }
}

/// A health check: exactly one of `http`, `tcp` and `ttl_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Check {
    /// A URL to request: 2xx is passing, 429 is a warning, anything else is critical.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// The method for `http`; default GET.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// Further headers for `http`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, Vec<String>>,
    /// `host:port`: passing if it accepts a connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp: Option<String>,
    /// Makes this a TTL check: a client reports the status, which is valid for this many ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The check interval, in ms.
    #[serde(default = "interval_ms_default")]
    pub interval_ms: u64,
    /// The timeout of a probe, in ms.
    #[serde(default = "timeout_ms_default")]
    pub timeout_ms: u64,
    /// Deregisters the instance after the check has been critical for this many ms without a break; by default never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone_after_ms: Option<u64>,
}

impl Default for Check {
    /// A check without a kind; set one of `http`, `tcp` and `ttl_ms`.
    fn default() -> Self {
        Self {
            http: None,
            method: None,
            headers: BTreeMap::new(),
            tcp: None,
            ttl_ms: None,
            interval_ms: interval_ms_default(),
            timeout_ms: timeout_ms_default(),
            gone_after_ms: None,
        }
    }
}

fn interval_ms_default() -> u64 {
    10_000
}

fn timeout_ms_default() -> u64 {
    5_000
}

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Finding")]
pub struct CheckResult {
    /// The health status.
    pub status: HealthStatus,
    /// A human-readable explanation.
    #[serde(default)]
    pub output: String,
}

/// A check with its latest result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CheckStatus")]
pub struct CheckWithResult {
    /// The check's definition.
    #[serde(flatten)]
    pub check: Check,
    /// Its latest result.
    #[serde(flatten)]
    pub finding: CheckResult,
    /// Extra fields that an API stores with it. Only the [options](crate::CheckOptions) among these are serialized.
    #[serde(flatten, serialize_with = "serialize_options", deserialize_with = "deserialize_options")]
    #[schemars(with = "crate::CheckOptions")]
    pub more: Map<String, Value>,
}

fn serialize_options<S: Serializer>(more: &Map<String, Value>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(more.get(OPTIONS_FIELD).and_then(Value::as_object).into_iter().flatten())
}

fn deserialize_options<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Map<String, Value>, D::Error> {
    let options = Map::<String, Value>::deserialize(deserializer)?;
    Ok(Map::from_iter((!options.is_empty()).then(|| (OPTIONS_FIELD.to_owned(), Value::Object(options)))))
}

/// The value of a check's key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredCheck {
    pub(crate) check: Check,
    pub(crate) finding: CheckResult,
    /// The instance's lease, with which this key expires; 0 if it has none.
    pub(crate) tie: u64,
    /// The lease that keeps the last report valid; 0 if there was none.
    #[serde(default)]
    pub(crate) report: u64,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub(crate) more: Map<String, Value>,
    /// Set by the check's owner if the check has `gone_after_ms`. Every result that is not critical clears it. A release that
    /// does not know the field drops it, which only delays a removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) critical_since: Option<CriticalPeriodStart>,
}

/// The start of the period for which a check has been critical without a break.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CriticalPeriodStart {
    pub(crate) cluster_ms: u64,
    /// The revision of the instance's key: a new registration starts a new period.
    pub(crate) instance_revision: u64,
}

impl StoredCheck {
    pub(crate) fn set_result(&mut self, finding: CheckResult) {
        if finding.status != HealthStatus::Critical {
            self.critical_since = None;
        }
        self.finding = finding;
    }

    /// The stored result, or a critical one if this is a TTL check whose last report has expired.
    pub(crate) fn current_result(&self, is_reported: bool) -> CheckResult {
        match self.check.ttl_ms.is_none() || is_reported || self.finding.status == HealthStatus::Critical {
            true => self.finding.clone(),
            false => CheckResult::new(HealthStatus::Critical, TTL_EXPIRED_OUTPUT),
        }
    }
}

impl Check {
    /// Validates the definition.
    ///
    /// # Errors
    /// [`Code::BadRequest`](client::Code), with the field and its value.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        let configured = [self.http.is_some(), self.tcp.is_some(), self.ttl_ms.is_some()];
        if configured.into_iter().filter(|is_set| *is_set).count() != 1 {
            return Err(bad_request("a check needs one of http, tcp and ttl_ms".to_owned()));
        }
        if let Some(url) = &self.http
            && !(url.starts_with("http://") || url.starts_with("https://"))
        {
            return Err(bad_request(format!("http must be a URL: {url:?}")));
        }
        if let Some(address) = &self.tcp
            && !address.rsplit_once(':').is_some_and(|(host, port)| {
                !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
            })
        {
            return Err(bad_request(format!("tcp must be host:port: {address:?}")));
        }
        let times = [("ttl_ms", self.ttl_ms.unwrap_or(1)), ("timeout_ms", self.timeout_ms)];
        match times.into_iter().find(|(_, time)| *time == 0) {
            Some((field, _)) => Err(bad_request(format!("{field} must be at least 1"))),
            None if self.interval_ms < INTERVAL_MS_MIN => Err(bad_request(format!(
                "interval_ms must be at least {INTERVAL_MS_MIN}: {}",
                self.interval_ms
            ))),
            None => Ok(()),
        }
    }
}

impl CheckResult {
    /// A result with `output` truncated to the size limit.
    pub fn new(status: HealthStatus, output: impl Into<String>) -> Self {
        let mut output = output.into();
        output.truncate(output.floor_char_boundary(OUTPUT_BYTES_MAX));
        Self { status, output }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A check has exactly one kind, and errors name the invalid field.
    #[test]
    fn checks_are_validated() {
        let read = |text: &str| serde_json::from_str::<Check>(text).map_err(|error| error.to_string());
        let check = read(r#"{"tcp":"10.0.0.7:80"}"#).unwrap();
        check.validate().unwrap();
        assert_eq!((check.interval_ms, check.timeout_ms), (10_000, 5_000));
        for (bad, word) in [
            ("{}", "one of"),
            (r#"{"tcp":"a:1","ttl_ms":1}"#, "one of"),
            (r#"{"tcp":"a"}"#, "tcp"),
            (r#"{"http":"ftp://a"}"#, "http"),
            (r#"{"ttl_ms":0}"#, "ttl_ms"),
            (r#"{"tcp":"a:1","interval_ms":1}"#, "interval_ms"),
        ] {
            let why = read(bad).unwrap().validate().unwrap_err().to_string();
            assert!(why.contains(word), "{bad}: {why}");
        }
        assert!(read(r#"{"script":"x"}"#).unwrap_err().contains("script"));
    }

    #[test]
    fn output_is_cut_at_a_letter() {
        let long = CheckResult::new(HealthStatus::Warning, "ü".repeat(OUTPUT_BYTES_MAX));
        assert_eq!(long.output.len(), OUTPUT_BYTES_MAX);
        assert!(
            HealthStatus::Passing < HealthStatus::Warning && HealthStatus::Warning < HealthStatus::Critical
        );
    }
}
