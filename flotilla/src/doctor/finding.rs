//! The result of a check: its subject, the observation and the advice.

use serde::Serialize;
use service_cli::terminal::format_columns;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FindingSeverity {
    /// No problem.
    Ok,
    /// Works now, but may cause trouble.
    Warning,
    /// Broken, or about to break.
    Bad,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct DoctorFinding {
    pub(crate) level: FindingSeverity,
    /// The check's name: `clocks`, `disk` and so on.
    pub(crate) check: &'static str,
    /// The observation, naming the node if it concerns one.
    pub(crate) saw: String,
    /// The suggested fix, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) advice: Option<String>,
}

impl DoctorFinding {
    pub(crate) fn ok(check: &'static str, saw: impl Into<String>) -> Self {
        Self { level: FindingSeverity::Ok, check, saw: saw.into(), advice: None }
    }

    pub(crate) fn warning(check: &'static str, saw: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { level: FindingSeverity::Warning, check, saw: saw.into(), advice: Some(advice.into()) }
    }

    pub(crate) fn bad(check: &'static str, saw: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { level: FindingSeverity::Bad, check, saw: saw.into(), advice: Some(advice.into()) }
    }
}

/// One line per finding, followed by its advice.
pub(crate) fn to_text(findings: &[DoctorFinding]) -> String {
    let mut rows = Vec::new();
    for DoctorFinding { level, check, saw, advice } in findings {
        let level = match level {
            FindingSeverity::Ok => "ok",
            FindingSeverity::Warning => "warning",
            FindingSeverity::Bad => "BAD",
        };
        rows.push(vec![level.to_owned(), (*check).to_owned(), saw.clone()]);
        rows.extend(advice.iter().map(|advice| vec![String::new(), String::new(), format!("-> {advice}")]));
    }
    format_columns(&rows)
}

/// One JSON object per line.
pub(crate) fn to_json(findings: &[DoctorFinding]) -> String {
    let line = |finding| serde_json::to_string(finding).expect("plain data with text keys is JSON") + "\n";
    findings.iter().map(line).collect()
}
