//! Turns one line of a JSON logger into a [`NewLine`], in one pass and without building a tree.
//!
//! It knows the field names of pino, bunyan, winston, zap, logrus, slog, hclog, python-json-logger, loguru, Monolog, Serilog, .NET,
//! ECS, Docker's `json-file` and `journalctl -o json`. No field is lost:
//! - The message is the message field only if all other fields are a header (level, time, host, program, process id). Otherwise
//!   it is the whole object. A journal entry shows its `MESSAGE`, as `journalctl` does, and has the other fields in the raw line.
//! - An escape hides words from a search of the raw line: `a\nb` holds the word `nb`. Such strings are added to the labels, decoded.
//! - `journalctl` writes a `MESSAGE` with control characters as an array of bytes. It is stored as the equivalent string.

mod scanner;
#[cfg(test)]
mod tests;

use crate::batch::NAME_BYTES_MAX;
use crate::labels::DECODED_MARK;
use crate::line::{LINE_BYTES_MAX, NewLine};
use crate::severity::Severity;
use crate::text_header::LineHeader;
use crate::timestamp::parse_time_field;
use scanner::{JsonField, JsonValueKind, scan_object, unescape};
use std::ops::Range;

/// A batch refuses longer labels. Beyond this, strings can only be searched as they were written.
const DECODED_BYTES_MAX: usize = LINE_BYTES_MAX;

/// The rank of the fields that name a program only if nothing else does.
const LOGGER_NAME_RANK: u8 = 2;

/// A parser of JSON lines. Reuse it: it owns the buffers that a parsed line may borrow.
#[derive(Debug, Default)]
pub struct JsonLine {
    labels: String,
    /// The line with its byte array replaced.
    rewritten: Vec<u8>,
}

impl JsonLine {
    /// Creates a parser.
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses `raw`; `None` unless it is one JSON object. The host and program are empty if the object does not name them.
    pub fn parse<'a>(&'a mut self, raw: &'a [u8]) -> Option<NewLine<'a>> {
        self.parse_from(raw, None).map(|(line, _)| line)
    }

    /// As [`parse`](Self::parse), and also returns the level if the line states one. `program` is what the sender calls itself. It
    /// takes the place of the fields `name` and `logger`, which may as well hold a user's name or a class.
    pub fn parse_from<'a>(
        &'a mut self,
        mut raw: &'a [u8],
        program: Option<&'a str>,
    ) -> Option<(NewLine<'a>, Option<Severity>)> {
        let mut fields = LoggerFields::scan(raw, Some(&mut self.labels))?;
        if let Some(array) = fields.message_bytes.clone()
            && replace_byte_array(raw, array, &mut self.rewritten).is_some()
        {
            raw = &self.rewritten;
            fields = LoggerFields::scan(raw, Some(&mut self.labels))?;
        }
        self.labels.truncate(self.labels.floor_char_boundary(DECODED_BYTES_MAX));
        if let Some(program) = program
            && let Some((LOGGER_NAME_RANK, name)) = &mut fields.program
        {
            fields.has_other_fields |= std::mem::replace(name, program) != program;
        }
        let (header, shows_message) =
            (fields.header(raw), fields.is_journal_entry || !fields.has_other_fields);
        let line = NewLine {
            raw,
            message: fields.message.filter(|_| shows_message).unwrap_or(0..raw.len()),
            host: fields.host.map_or("", |(_, name)| name),
            program: fields.program.map_or("", |(_, name)| name),
            severity: header.severity.unwrap_or_default(),
            sent_ns: header.time_ns,
            labels: &self.labels,
            is_numbered: fields.is_journal_entry || fields.has_sequence,
        };
        Some((line, header.severity))
    }
}

impl LineHeader {
    /// Reads the level and time of a line of JSON or text.
    pub fn of_line(line: &[u8]) -> Self {
        LoggerFields::scan(line, None).map_or_else(|| Self::of_text(line), |fields| fields.header(line))
    }
}

/// What a field says about its line. Of two names for a host or program, the lower rank wins.
enum FieldRole {
    Message,
    Level,
    Time,
    Host {
        rank: u8,
    },
    Program {
        rank: u8,
    },
    Sequence,
    JournalCursor,
    /// Part of every line, and not shown for a syslog line either.
    Header,
    Other,
}

impl FieldRole {
    fn of(field: &JsonField<'_>) -> Self {
        // ECS allows `"log.level"` as well as `"log": {"level": …}`.
        let dot = field.name.iter().position(|byte| *byte == b'.');
        let path = match (field.depth, dot) {
            (0, Some(dot)) => (&field.name[..dot], &field.name[dot + 1..]),
            (0 | 1, _) => (field.parent, field.name),
            // loguru
            (2, _) if (field.parent, field.name) == (b"level", b"name") => return Self::Level,
            (2, _) if (field.parent, field.name) == (b"time", b"timestamp") => return Self::Time,
            _ => return Self::Other,
        };
        match path {
            (b"", b"msg" | b"message" | b"MESSAGE" | b"log") => Self::Message,
            (
                b"",
                b"level" | b"levelname" | b"level_name" | b"severity" | b"PRIORITY" | b"@level" | b"@l",
            )
            | (b"", b"Level" | b"LogLevel" | b"loglevel" | b"log_level" | b"lvl" | b"severity_text")
            | (b"log", b"level") => Self::Level,
            (b"", b"time" | b"timestamp" | b"@timestamp" | b"ts" | b"asctime" | b"datetime" | b"@t")
            | (b"", b"Timestamp" | b"__REALTIME_TIMESTAMP") => Self::Time,
            (b"", b"hostname" | b"_HOSTNAME") | (b"host", b"hostname") => Self::Host { rank: 0 },
            (b"", b"host") | (b"host", b"name") => Self::Host { rank: 1 },
            (b"", b"program" | b"SYSLOG_IDENTIFIER") => Self::Program { rank: 0 },
            (b"", b"app" | b"service" | b"_COMM") | (b"service", b"name") => Self::Program { rank: 1 },
            (b"", b"name" | b"logger") | (b"log", b"logger") => Self::Program { rank: LOGGER_NAME_RANK },
            (b"", b"seq") => Self::Sequence,
            (b"", b"__CURSOR") => Self::JournalCursor,
            (b"", b"pid" | b"v") | (b"ecs", b"version") | (b"process", b"pid") => Self::Header,
            _ => Self::Other,
        }
    }
}

/// The fields of one object that matter to the store.
#[derive(Default)]
struct LoggerFields<'a> {
    message: Option<Range<usize>>,
    /// The journal's `MESSAGE`, if it is an array.
    message_bytes: Option<Range<usize>>,
    severity: Option<Severity>,
    /// Whether `severity` came from a name. A name wins over a number, whose scale differs from logger to logger.
    has_level_name: bool,
    time_ns: Option<i64>,
    host: Option<(u8, &'a str)>,
    program: Option<(u8, &'a str)>,
    has_sequence: bool,
    is_journal_entry: bool,
    /// Whether the host, program, severity and message leave out something.
    has_other_fields: bool,
}

impl<'a> LoggerFields<'a> {
    /// Reads the object `raw`, and sets `labels` to its decoded strings.
    fn scan(raw: &'a [u8], mut labels: Option<&mut String>) -> Option<Self> {
        let mut fields = Self::default();
        labels.iter_mut().for_each(|labels| labels.clear());
        scan_object(raw, &mut |field| {
            let mut value = field.value.clone();
            // Docker ends every message with a line break.
            if field.name == b"log" && field.kind == JsonValueKind::EscapedString {
                value.end -= final_line_break_bytes(&raw[value.clone()]);
            }
            if field.kind == JsonValueKind::EscapedString
                && let Some(labels) = labels.as_deref_mut()
                && labels.len() < DECODED_BYTES_MAX
                && hides_words(&raw[value.clone()])
            {
                add_label(field.name, &raw[value.clone()], labels);
            }
            fields.has_other_fields |= !fields.add(&field, &raw[value.clone()], value);
        })?;
        Some(fields)
    }

    /// Without a field for the level, the message may have one: Docker wraps whatever a container prints.
    fn header(&self, raw: &[u8]) -> LineHeader {
        let of_message = || LineHeader::of_text(&raw[self.message.clone()?]).severity;
        LineHeader { severity: self.severity.or_else(of_message), time_ns: self.time_ns }
    }

    /// Returns whether the field's value is accounted for.
    fn add(&mut self, field: &JsonField<'_>, text: &'a [u8], value: Range<usize>) -> bool {
        let is_string = matches!(field.kind, JsonValueKind::String | JsonValueKind::EscapedString);
        match FieldRole::of(field) {
            FieldRole::Message if is_string && self.message.is_none() => self.message = Some(value),
            FieldRole::Message if field.kind == JsonValueKind::Array && field.name == b"MESSAGE" => {
                self.message_bytes = Some(value);
                return false;
            }
            FieldRole::Level if !self.has_level_name => {
                let Some(severity) = Severity::of_field(text) else { return false };
                self.has_level_name = !text[0].is_ascii_digit();
                return self.severity.replace(severity).is_none_or(|earlier| earlier == severity);
            }
            FieldRole::Time => self.time_ns = self.time_ns.or_else(|| parse_time_field(text)),
            FieldRole::Host { rank } if field.kind == JsonValueKind::String => {
                return offer_name(&mut self.host, rank, text);
            }
            FieldRole::Program { rank } if field.kind == JsonValueKind::String => {
                return offer_name(&mut self.program, rank, text);
            }
            FieldRole::Sequence => {
                self.has_sequence |= text.first().is_some_and(u8::is_ascii_digit) || is_string;
                return false;
            }
            FieldRole::JournalCursor => self.is_journal_entry = true,
            FieldRole::Header => {}
            // Docker's default stream.
            _ => return field.name == b"stream" && text == b"stdout",
        }
        true
    }
}

/// Keeps the better of two names. Returns whether no other name is left out.
fn offer_name<'a>(best: &mut Option<(u8, &'a str)>, rank: u8, text: &'a [u8]) -> bool {
    let Some(name) = str::from_utf8(text).ok().filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()))
    else {
        return false;
    };
    let is_only = best.is_none_or(|(_, other)| other == name);
    if best.is_none_or(|(other, _)| rank < other) {
        *best = Some((rank, name));
    }
    is_only
}

/// The length of the escaped LF or CR LF that ends a string.
fn final_line_break_bytes(text: &[u8]) -> usize {
    let is_escape = |before: &&[u8]| before.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 0;
    let rest = text.strip_suffix(br"\n").filter(is_escape);
    rest.map_or(0, |rest| text.len() - rest.strip_suffix(br"\r").filter(is_escape).unwrap_or(rest).len())
}

/// Whether a string has an escape that is written with a letter.
fn hides_words(text: &[u8]) -> bool {
    memchr::memchr_iter(b'\\', text).any(|at| text.get(at + 1).is_some_and(u8::is_ascii_alphabetic))
}

/// Appends `name="text"`. Whatever would need an escape again becomes a space, and so does a terminal's colour sequence.
fn add_label(name: &[u8], escaped: &[u8], labels: &mut String) {
    labels.push_str(if labels.is_empty() { DECODED_MARK } else { " " });
    // Every element of an array repeats its name.
    let name = name.iter().take(32).map(|byte| char::from(*byte));
    labels.extend(name.map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '_' }));
    labels.push_str("=\"");
    let mut is_in_sequence = false;
    unescape(escaped, |letter| {
        if is_in_sequence {
            is_in_sequence = matches!(letter, '[' | ';' | '0'..='9');
        } else {
            is_in_sequence = letter == '\x1b';
            labels.push(if letter.is_control() || matches!(letter, '"' | '\\') { ' ' } else { letter });
        }
    });
    labels.push('"');
}

/// Copies `raw` to `out`, with a string in place of the bytes in `array`; `None` if the array holds anything else, or the result is
/// too long.
fn replace_byte_array(raw: &[u8], array: Range<usize>, out: &mut Vec<u8>) -> Option<()> {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    out.clear();
    out.extend_from_slice(&raw[..array.start]);
    out.push(b'"');
    for number in str::from_utf8(&raw[array.start + 1..array.end - 1]).ok()?.split(',') {
        match number.trim().parse::<u8>().ok()? {
            byte @ (b'"' | b'\\') => out.extend([b'\\', byte]),
            b'\n' => out.extend(br"\n"),
            b'\r' => out.extend(br"\r"),
            b'\t' => out.extend(br"\t"),
            byte @ ..b' ' => {
                out.extend(br"\u00");
                out.extend([HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]);
            }
            byte => out.push(byte),
        }
    }
    out.push(b'"');
    out.extend_from_slice(&raw[array.end..]);
    (out.len() <= LINE_BYTES_MAX).then_some(())
}
