//! Whether a program is well: what is asked to find out, and what came of it.

use client::Error;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Map, Value};
use service_recipes::bad_request;
use std::collections::BTreeMap;
use std::fmt;

/// No check is made more often, in ms.
const INTERVAL_MS_MIN: u64 = 1_000;

/// What is said of a check is no longer, in bytes.
const OUTPUT_BYTES_MAX: usize = 4 << 10;

/// The field of a check's `more` that holds its [`CheckOptions`](crate::CheckOptions).
pub(crate) const OPTIONS_FIELD: &str = "options";

/// Why a check is critical whose last report holds no longer.
pub(crate) const SILENT: &str = "TTL expired";

/// How well something is; the worst that is known of it counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// All is well.
    #[default]
    Passing,
    /// It works, and somebody should look after it.
    Warning,
    /// It is not to be used.
    Critical,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        })
    }
}

/// What is asked: one of `http`, `tcp` and `ttl_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Check {
    /// A URL: well where it answers 2xx, in need of care with 429, else not to be used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// The method for `http`; GET unless told otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// Further headers for `http`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, Vec<String>>,
    /// `host:port`: well where it takes a connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp: Option<String>,
    /// Nothing is asked: somebody reports, and that holds for so many ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// How often is asked, in ms.
    #[serde(default = "interval_ms_default")]
    pub interval_ms: u64,
    /// How long an answer may take, in ms.
    #[serde(default = "timeout_ms_default")]
    pub timeout_ms: u64,
    /// The program is taken out once this was critical for so many ms on end; never, where it is not said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone_after_ms: Option<u64>,
}

impl Default for Check {
    /// Nothing is asked yet.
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

/// What came of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// How well it is.
    pub status: Status,
    /// Why, for people.
    #[serde(default)]
    pub output: String,
}

/// A check and what is known of it.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "CheckStatus")]
pub struct Checked {
    /// What is asked.
    #[serde(flatten)]
    pub check: Check,
    /// What came of it last.
    #[serde(flatten)]
    pub finding: Finding,
    /// What a door remembers beside it. Only the [options](crate::CheckOptions) among these are serialized.
    #[serde(flatten, serialize_with = "serialize_options")]
    #[schemars(with = "crate::CheckOptions")]
    pub more: Map<String, Value>,
}

fn serialize_options<S: Serializer>(more: &Map<String, Value>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(more.get(OPTIONS_FIELD).and_then(Value::as_object).into_iter().flatten())
}

/// What a check's key holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub(crate) check: Check,
    pub(crate) finding: Finding,
    /// The program's lease, with which this goes; 0 where it has none.
    pub(crate) tie: u64,
    /// The lease for as long as which the last report holds; 0 where there was none.
    #[serde(default)]
    pub(crate) report: u64,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub(crate) more: Map<String, Value>,
    /// Set by the check's owner if the check has `gone_after_ms`. Every result that is not critical clears it. A release that
    /// does not know the field drops it, which only delays a removal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) critical_since: Option<CriticalSince>,
}

/// The start of the period for which a check has been critical without a break.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CriticalSince {
    pub(crate) cluster_ms: u64,
    /// The revision of the instance's key: a new registration starts a new period.
    pub(crate) instance_revision: u64,
}

impl Stored {
    pub(crate) fn set_finding(&mut self, finding: Finding) {
        if finding.status != Status::Critical {
            self.critical_since = None;
        }
        self.finding = finding;
    }

    /// The stored result, or a critical one if this is a TTL check whose last report has expired.
    pub(crate) fn current_finding(&self, is_reported: bool) -> Finding {
        match self.check.ttl_ms.is_none() || is_reported || self.finding.status == Status::Critical {
            true => self.finding.clone(),
            false => Finding::new(Status::Critical, SILENT),
        }
    }
}

impl Check {
    /// Refuses what cannot be asked.
    ///
    /// # Errors
    /// [`Code::BadRequest`](client::Code), with the field and its value.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        let asked = [self.http.is_some(), self.tcp.is_some(), self.ttl_ms.is_some()];
        if asked.into_iter().filter(|is_asked| *is_asked).count() != 1 {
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

impl Finding {
    /// The status with a reason, which is cut where it is too long.
    pub fn new(status: Status, output: impl Into<String>) -> Self {
        let mut output = output.into();
        output.truncate(output.floor_char_boundary(OUTPUT_BYTES_MAX));
        Self { status, output }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A check asks one thing, and what cannot be asked is said by name.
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
        let long = Finding::new(Status::Warning, "ü".repeat(OUTPUT_BYTES_MAX));
        assert_eq!(long.output.len(), OUTPUT_BYTES_MAX);
        assert!(Status::Passing < Status::Warning && Status::Warning < Status::Critical);
    }
}
