//! The forms in which a stored line leaves the node. Only JSON's fields are exact; all text is escaped.

use crate::filter::format_timestamp;
use base64::prelude::{BASE64_STANDARD, Engine};
use proto::{Code, Error};
use schemars::JsonSchema;
use serde::Serialize;
use service_cli::escape::escape_line;
use service_lines::{Line, LineCursor, LinePosition, Severity, write_escaped};
use service_recipes::to_json;
use std::str::FromStr;

/// An object, or with the formats `plain` and `raw` a text whose control characters are escaped.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum FormattedLine {
    Fields(Box<LineFields>),
    Text(String),
}

#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct LineFields {
    /// The line's place in the order that all nodes share; positions sort as text. In a page that is sorted by time,
    /// further parts follow the two that identify the line. As a cursor it gives the rest of the search, and then all later arrivals.
    position: String,
    /// When it arrived, in milliseconds since 1970.
    time_ms: u64,
    /// The time that searches go by, in RFC 3339: the sender's if that can be right, and otherwise the arrival.
    time: String,
    host: String,
    program: String,
    severity: Severity,
    message: String,
    /// Further labels, as `k="v" k2="w"`.
    labels: String,
    /// The sender's time in RFC 3339, right or wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    sent: Option<String>,
    /// The line as it arrived.
    raw: String,
    /// Whether `raw` is in base64, because it is not UTF-8.
    b64: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LineFormat {
    Fields,
    Plain,
    Raw,
}

impl LineFormat {
    /// `sorted_end` is the end that the line's position names, if it was sorted by time.
    pub(crate) fn format_line(self, line: &Line, sorted_end: Option<LinePosition>) -> FormattedLine {
        if self == Self::Fields {
            let mut fields = LineFields::new(line);
            if let Some(end) = sorted_end {
                fields.position = LineCursor::position_in_search(line, end);
            }
            return FormattedLine::Fields(Box::new(fields));
        }
        let mut text = Vec::new();
        self.write_line(line, &mut text);
        text.pop();
        FormattedLine::Text(String::from_utf8(text).expect("escaped text is UTF-8"))
    }

    /// Appends exactly one line of text.
    pub(crate) fn write_line(self, line: &Line, text: &mut Vec<u8>) {
        match self {
            Self::Plain => return line.write_plain(text),
            Self::Raw => write_escaped(&line.raw, text),
            // This notation is JSON's, so the value stays the same.
            Self::Fields => text.extend(escape_line(to_json(&LineFields::new(line))).bytes()),
        }
        text.push(b'\n');
    }
}

impl FromStr for LineFormat {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "fields" => Ok(Self::Fields),
            "plain" => Ok(Self::Plain),
            "raw" => Ok(Self::Raw),
            _ => {
                Err(Error::new(Code::BadRequest, format!("format must be fields, plain or raw: {text:.50}")))
            }
        }
    }
}

impl LineFields {
    fn new(line: &Line) -> Self {
        let text = str::from_utf8(&line.raw).ok();
        Self {
            position: line.position.to_string(),
            time_ms: line.time_ms,
            time: format_line_time(line),
            host: line.host.to_string(),
            program: line.program.to_string(),
            severity: line.severity,
            message: String::from_utf8_lossy(line.message_bytes()).into_owned(),
            labels: line.labels.trim_start().to_owned(),
            sent: format_sent_time(line),
            raw: text.map_or_else(|| BASE64_STANDARD.encode(&line.raw), str::to_owned),
            b64: text.is_none(),
        }
    }
}

/// The line's time in RFC 3339, with milliseconds.
pub(crate) fn format_line_time(line: &Line) -> String {
    format_timestamp((line.time_ns() / 1_000_000).unsigned_abs())
}

/// The sender's time in RFC 3339.
pub(crate) fn format_sent_time(line: &Line) -> Option<String> {
    Some(jiff::Timestamp::from_nanosecond(line.sent_ns?.into()).ok()?.to_string())
}

/// `bytes` as one line that cannot steer a terminal or reorder its surroundings.
pub(crate) fn escape_text(bytes: impl AsRef<[u8]>) -> String {
    let mut escaped = Vec::new();
    write_escaped(bytes.as_ref(), &mut escaped);
    String::from_utf8(escaped).expect("escaped text is UTF-8")
}
