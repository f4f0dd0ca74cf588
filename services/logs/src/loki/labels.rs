//! Loki's label sets: their text form, and the host, program and severity that they name.

use service_lines::{LINE_BYTES_MAX, NAME_BYTES_MAX, Severity, write_labels};
use std::borrow::Cow;

/// The usual names, best first. The first that a stream has becomes the field.
const HOST_NAMES: [&str; 7] = ["host", "hostname", "host_name", "node_name", "nodename", "node", "instance"];
const PROGRAM_NAMES: [&str; 10] = [
    "program",
    "service_name",
    "service",
    "app",
    "application",
    "unit",
    "container",
    "container_name",
    "job",
    "logger",
];
const SEVERITY_NAMES: [&str; 4] = ["level", "severity", "detected_level", "severity_text"];

pub(super) type Label<'a> = (Cow<'a, str>, Cow<'a, str>);

/// What a stream's labels say about its lines.
#[derive(Debug, Default)]
pub(crate) struct StreamLabels {
    pub(super) host: Option<String>,
    pub(super) program: Option<String>,
    pub(super) severity: Option<Severity>,
    /// All labels, since LogQL selects by their own names. Sorted, so that a resend is identical.
    pub(super) text: String,
}

impl StreamLabels {
    pub(super) fn new(labels: Vec<Label<'_>>) -> Self {
        // Longer hosts and programs are only labels, which are stored whole.
        let name = |value: &str| (1..=NAME_BYTES_MAX).contains(&value.len()).then(|| value.to_owned());
        let host = find_label(&labels, &HOST_NAMES, name);
        let program = find_label(&labels, &PROGRAM_NAMES, name);
        let (severity, mut text) = (find_severity(&labels), String::new());
        append_labels(&mut text, labels, false);
        Self { host, program, severity, text }
    }
}

pub(super) fn find_severity(labels: &[Label<'_>]) -> Option<Severity> {
    find_label(labels, &SEVERITY_NAMES, |value| Severity::of_field(value.as_bytes()))
}

/// Appends a stream's labels or an entry's metadata, sorted.
pub(super) fn append_labels(text: &mut String, mut labels: Vec<Label<'_>>, is_metadata: bool) {
    labels.sort_unstable();
    write_labels(text, labels.iter().map(|(name, value)| (&**name, &**value)), is_metadata);
}

/// Parses `{a="b", c="d"}`. Some clients do not escape quotation marks, so a text that does not parse becomes the value of
/// one label: its lines are not refused for that.
pub(super) fn parse_label_set(text: &str) -> Vec<Label<'_>> {
    let pairs = (text.len() <= LINE_BYTES_MAX).then(|| parse_pairs(text)).flatten();
    pairs.unwrap_or_else(|| unparsed_label_set(text))
}

/// One label with all of `text`. A set that no line has room for is kept so, because each parsed label costs memory.
pub(super) fn unparsed_label_set(text: &str) -> Vec<Label<'_>> {
    vec![("labels".into(), text.into())]
}

fn find_label<T>(labels: &[Label<'_>], names: &[&str], parse: impl Fn(&str) -> Option<T>) -> Option<T> {
    names.iter().find_map(|wanted| parse(&labels.iter().find(|(name, _)| name == wanted)?.1))
}

fn parse_pairs(text: &str) -> Option<Vec<Label<'_>>> {
    let mut labels = Vec::new();
    if text.is_empty() {
        return Some(labels);
    }
    let mut rest = text.trim().strip_prefix('{')?.strip_suffix('}')?.trim();
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let (value, after) = split_quoted(after.trim_start())?;
        labels.push((name.trim().trim_matches('"').into(), value));
        rest = after.trim_start();
        if !rest.is_empty() {
            rest = rest.strip_prefix(',')?.trim_start();
        }
    }
    Some(labels)
}

/// Splits a string in Go's notation off `text`. An unknown escape stays as it is, as in `C:\dir`.
fn split_quoted(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let (mut value, mut rest) = (String::new(), text.strip_prefix('"')?);
    loop {
        let (plain, special) = rest.split_at(rest.find(['"', '\\'])?);
        if let Some(after) = special.strip_prefix('"') {
            return Some((if value.is_empty() { plain.into() } else { (value + plain).into() }, after));
        }
        let (character, length) = parse_escape(special).unwrap_or(('\\', 1));
        value.push_str(plain);
        value.push(character);
        rest = &special[length..];
    }
}

/// The character of the escape at the start of `text`, and the escape's length.
fn parse_escape(text: &str) -> Option<(char, usize)> {
    let hex = |end| Some((char::from_u32(u32::from_str_radix(text.get(2..end)?, 16).ok()?)?, end));
    match *text.as_bytes().get(1)? {
        byte @ (b'"' | b'\\') => Some((byte.into(), 2)),
        b'n' => Some(('\n', 2)),
        b'r' => Some(('\r', 2)),
        b't' => Some(('\t', 2)),
        b'x' => hex(4),
        b'u' => hex(6),
        b'U' => hex(10),
        _ => None,
    }
}
