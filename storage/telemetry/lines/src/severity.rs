//! Syslog's eight severities, and the names that logging libraries use for them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How serious a line is. As in RFC 5424, the more serious of two is the smaller.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// 0: the system is unusable.
    Emergency,
    /// 1: somebody must act at once.
    Alert,
    /// 2: a critical condition.
    Critical,
    /// 3: an error.
    Error,
    /// 4: a warning.
    Warning,
    /// 5: normal, but significant.
    Notice,
    /// 6: information; also a line that states no severity.
    #[default]
    Info,
    /// 7: detail for developers.
    Debug,
}

const ALIASES: [(&str, Severity); 13] = [
    ("emerg", Severity::Emergency),
    ("panic", Severity::Emergency),
    ("crit", Severity::Critical),
    ("fatal", Severity::Critical),
    ("err", Severity::Error),
    ("severe", Severity::Error),
    ("warn", Severity::Warning),
    ("information", Severity::Info),
    ("informational", Severity::Info),
    ("trace", Severity::Debug),
    ("verbose", Severity::Debug),
    ("fine", Severity::Debug),
    ("dbg", Severity::Debug),
];

impl Severity {
    /// All severities, by their codes.
    pub const ALL: [Self; 8] = [
        Self::Emergency,
        Self::Alert,
        Self::Critical,
        Self::Error,
        Self::Warning,
        Self::Notice,
        Self::Info,
        Self::Debug,
    ];

    /// The severity in the lowest three bits of `code`, which may be a whole syslog priority.
    pub fn from_code(code: u8) -> Self {
        Self::ALL[usize::from(code & 7)]
    }

    /// The code, from 0 to 7.
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Reads a name such as `warning`, `WARN` or `fatal`, or a code from `0` to `7`.
    pub fn parse(name: &str) -> Option<Self> {
        if let [digit @ b'0'..=b'7'] = name.as_bytes() {
            return Some(Self::from_code(digit - b'0'));
        }
        let mut names = Self::ALL.into_iter().map(|severity| (severity.as_str(), severity)).chain(ALIASES);
        names.find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, severity)| severity)
    }

    /// The full name in lower case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Emergency => "emergency",
            Self::Alert => "alert",
            Self::Critical => "critical",
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Notice => "notice",
            Self::Info => "info",
            Self::Debug => "debug",
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_codes_lead_to_the_same_severity() {
        for severity in Severity::ALL {
            assert_eq!(Severity::parse(&severity.as_str().to_uppercase()), Some(severity));
            assert_eq!(Severity::parse(&severity.code().to_string()), Some(severity));
        }
        assert_eq!(Severity::from_code(13), Severity::Notice);
        assert_eq!(["Warn", "8", ""].map(Severity::parse), [Some(Severity::Warning), None, None]);
    }
}
