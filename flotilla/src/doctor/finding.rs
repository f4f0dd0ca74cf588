//! What an examination found: what was looked at, what was seen, and what to do about it.

use serde::Serialize;
use service_cli::terminal::columns;

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    /// As it should be.
    Ok,
    /// Works, and will be missed one day.
    Warning,
    /// Does not work, or will not.
    Bad,
}

/// One thing that was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    pub(crate) level: Level,
    /// What was looked at: `clocks`, `disk` and so on.
    pub(crate) check: &'static str,
    /// What was seen, with its node where it is one's own.
    pub(crate) saw: String,
    /// What to do; none where nothing is to be done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) advice: Option<String>,
}

impl Finding {
    pub(crate) fn ok(check: &'static str, saw: impl Into<String>) -> Self {
        Self { level: Level::Ok, check, saw: saw.into(), advice: None }
    }

    pub(crate) fn warning(check: &'static str, saw: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { level: Level::Warning, check, saw: saw.into(), advice: Some(advice.into()) }
    }

    pub(crate) fn bad(check: &'static str, saw: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { level: Level::Bad, check, saw: saw.into(), advice: Some(advice.into()) }
    }
}

/// A line for each finding, and under it what to do.
pub(crate) fn to_text(findings: &[Finding]) -> String {
    let mut rows = Vec::new();
    for Finding { level, check, saw, advice } in findings {
        let level = match level {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Bad => "BAD",
        };
        rows.push(vec![level.to_owned(), (*check).to_owned(), saw.clone()]);
        rows.extend(advice.iter().map(|advice| vec![String::new(), String::new(), format!("-> {advice}")]));
    }
    columns(&rows)
}

/// An object for each, a line each.
pub(crate) fn to_json(findings: &[Finding]) -> String {
    let line = |finding| serde_json::to_string(finding).expect("plain data with text keys is JSON") + "\n";
    findings.iter().map(line).collect()
}
