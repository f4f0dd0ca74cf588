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
        Self::of_name(name.as_bytes())
    }

    /// Reads a logger's name for a level, in any case. Go's slog adds offsets, as in `ERROR+2`.
    pub(crate) fn of_name(name: &[u8]) -> Option<Self> {
        let ([name @ .., b'+' | b'-', b'0'..=b'9'] | name) = name;
        let mut buffer = [0; b"informational".len()];
        let lower = buffer.get_mut(..name.len())?;
        lower.iter_mut().zip(name).for_each(|(lower, byte)| *lower = byte.to_ascii_lowercase());
        Some(match &*lower {
            b"emergency" | b"emerg" | b"panic" => Self::Emergency,
            b"alert" => Self::Alert,
            b"critical" | b"crit" | b"fatal" | b"fata" | b"ftl" | b"dpanic" => Self::Critical,
            b"error" | b"err" | b"erro" | b"eror" | b"severe" => Self::Error,
            b"warning" | b"warn" | b"wrn" => Self::Warning,
            b"notice" => Self::Notice,
            b"info" | b"inf" | b"information" | b"informational" => Self::Info,
            b"debug" | b"debu" | b"dbug" | b"dbg" | b"trace" | b"trce" | b"trc" | b"verbose" | b"vrb"
            | b"fine" | b"finer" | b"finest" => Self::Debug,
            _ => return None,
        })
    }

    /// Reads the value of a field or label that holds a level: a name, a syslog code, or a number of pino, bunyan or Monolog.
    pub fn of_field(value: &[u8]) -> Option<Self> {
        if !value.first()?.is_ascii_digit() {
            return Self::of_name(value).or(match value {
                b"http" | b"silly" => Some(Self::Debug),
                b"SUCCESS" => Some(Self::Notice),
                _ => None,
            });
        }
        Some(match str::from_utf8(value).ok()?.parse::<u16>().ok()? {
            code @ 0..=7 => Self::from_code(code as u8),
            8..30 | 100..200 => Self::Debug,
            30..40 | 200..250 => Self::Info,
            250..300 => Self::Notice,
            40..50 | 300..400 => Self::Warning,
            50..60 | 400..500 => Self::Error,
            60..100 | 500..550 => Self::Critical,
            550..600 => Self::Alert,
            600 => Self::Emergency,
            _ => return None,
        })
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
