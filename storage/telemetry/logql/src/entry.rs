//! A stored line as LogQL sees it: a text, and labels of several origins.

use service_lines::{LINE_BYTES_MAX, Line, LineView, Severity, read_labels};
use service_series::Labels;
use std::borrow::Cow;

pub(crate) const ERROR_LABEL: &str = "__error__";
pub(crate) const ERROR_DETAILS_LABEL: &str = "__error_details__";

pub(crate) const HOST_LABEL: &str = "host";
pub(crate) const PROGRAM_LABEL: &str = "program";
pub(crate) const LEVEL_LABEL: &str = "level";
pub(crate) const DETECTED_LEVEL_LABEL: &str = "detected_level";

/// Labels are searched one by one, so their number must be small.
const LABELS_MAX: usize = 1_000;

/// For the names and values of an entry's labels, since each stage can copy the whole line.
const LABELS_BYTES_MAX: usize = 4 * LINE_BYTES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LabelOrigin {
    Stream,
    /// It belongs to one line, and not to its stream.
    Metadata,
    /// From a column, where the sender gave no such label. It yields to a parser, as it would not exist in Loki.
    Column,
    /// The same in a stream that its sender has defined by labels. It is part of a series only if the query names it, or else
    /// each address that delivers the stream would have a series of its own.
    ExtraColumn,
    /// From the parser that is running.
    Parser,
    /// From an earlier stage.
    Pipeline,
}

#[derive(Clone, Debug)]
pub(crate) struct Label<'a> {
    pub(crate) name: Cow<'a, str>,
    pub(crate) value: Cow<'a, str>,
    pub(crate) origin: LabelOrigin,
}

/// What a query reads of a stored line.
pub(crate) struct StoredLine<'a> {
    pub(crate) time_ns: i64,
    pub(crate) text: &'a [u8],
    /// The host, program and labels.
    pub(crate) names: [&'a [u8]; 3],
    pub(crate) severity: Severity,
    pub(crate) has_sent_time: bool,
}

impl<'a> StoredLine<'a> {
    pub(crate) fn of_view(line: &LineView<'a>) -> Self {
        let (text, has_sent_time) = (text_of(line.raw, line.message), line.has_sent_time);
        Self { time_ns: line.time_ns, text, names: line.names, severity: line.severity, has_sent_time }
    }

    pub(crate) fn of_line(line: &'a Line) -> Self {
        Self {
            time_ns: line.distinct_time_ns(),
            text: text_of(&line.raw, line.message_bytes()),
            names: [&line.host, &line.program, &line.labels].map(|name| name.as_bytes()),
            severity: line.severity,
            has_sent_time: line.sent_ns.is_some(),
        }
    }

    /// Whether its stored labels may be the decoded strings of a JSON line, which builds of level 3 did not mark.
    pub(crate) fn has_decoded_strings(&self) -> bool {
        !self.has_sent_time
            && !self.names[2].is_empty()
            && self.text.ends_with(b"}")
            && self.text.trim_ascii_start().starts_with(b"{")
            && self.text.contains(&b'\\')
    }

    /// Its labels before the pipeline.
    pub(crate) fn labels(&self) -> Vec<Label<'static>> {
        let [host, program, stored] = self.names.map(String::from_utf8_lossy);
        let mut entry = Entry { text: Cow::Borrowed(&[]), labels: Vec::new() };
        for label in read_labels(if self.has_decoded_strings() { "" } else { &stored }).take(LABELS_MAX) {
            let origin = if label.is_metadata { LabelOrigin::Metadata } else { LabelOrigin::Stream };
            let name = label_name(label.name);
            // Some clients repeat a stream's label with each entry.
            if entry.get(&name) != label.value {
                entry.add(name, label.value.into_owned(), origin);
            }
        }
        let has_stream_labels = entry.labels.iter().any(|label| label.origin == LabelOrigin::Stream);
        let column = if has_stream_labels { LabelOrigin::ExtraColumn } else { LabelOrigin::Column };
        // These always equal the columns, by which the directories rule out blocks.
        for (name, value) in [(HOST_LABEL, &*host), (PROGRAM_LABEL, &*program)] {
            let origin = match entry.remove(name) {
                Some(sent) if sent.value == value => sent.origin,
                Some(sent) => {
                    entry.add(format!("{name}_extracted"), sent.value.into_owned(), sent.origin);
                    column
                }
                None => column,
            };
            entry.add(name.to_owned(), value.to_owned(), origin);
        }
        entry.remove(DETECTED_LEVEL_LABEL);
        for (name, value, origin) in [
            (DETECTED_LEVEL_LABEL, detected_level(self.severity), LabelOrigin::Metadata),
            (LEVEL_LABEL, self.severity.as_str(), column),
            // Loki adds it to every stream too.
            ("service_name", &program, LabelOrigin::Column),
        ] {
            if entry.find(name).is_none() {
                entry.add(name.to_owned(), value.to_owned(), origin);
            }
        }
        entry.labels
    }
}

/// A syslog header is left out. A JSON line is whole, so that `json` can parse it.
fn text_of<'a>(raw: &'a [u8], message: &'a [u8]) -> &'a [u8] {
    if raw.trim_ascii_start().starts_with(b"{") { raw } else { message }
}

/// Loki's name for a level, by which Grafana colours lines.
pub(crate) fn detected_level(severity: Severity) -> &'static str {
    match severity {
        Severity::Emergency => "fatal",
        Severity::Alert | Severity::Critical => "critical",
        Severity::Error => "error",
        Severity::Warning => "warn",
        Severity::Notice | Severity::Info => "info",
        Severity::Debug => "debug",
    }
}

/// Makes a field's name one that a query can write.
pub(crate) fn label_name(field: &str) -> String {
    let field = field.trim();
    let prefix = field.starts_with(|first: char| first.is_ascii_digit()).then_some('_');
    prefix
        .into_iter()
        .chain(field.chars().map(|it| if it.is_ascii_alphanumeric() { it } else { '_' }))
        .collect()
}

/// A line on its way through a pipeline.
#[derive(Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) text: Cow<'a, [u8]>,
    /// Their names differ.
    pub(crate) labels: Vec<Label<'a>>,
}

impl<'a> Entry<'a> {
    pub(crate) fn new(line: &StoredLine<'a>, labels: &'a [Label<'static>]) -> Self {
        let borrow = |it: &'a Label<'_>| Label {
            name: (*it.name).into(),
            value: (*it.value).into(),
            origin: it.origin,
        };
        Self { text: line.text.into(), labels: labels.iter().map(borrow).collect() }
    }

    pub(crate) fn find(&self, name: &str) -> Option<&Label<'a>> {
        self.labels.iter().find(|label| label.name == name)
    }

    /// A missing label is empty.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.find(name).map_or("", |label| &label.value)
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Label<'a>> {
        Some(self.labels.swap_remove(self.labels.iter().position(|label| label.name == name)?))
    }

    pub(crate) fn set(&mut self, name: &'a str, value: Cow<'a, str>) {
        self.remove(name);
        self.labels.push(Label { name: name.into(), value, origin: LabelOrigin::Pipeline });
    }

    /// Adds what a parser has found. As in Loki, it replaces an earlier value of the same parser, but none of an earlier stage.
    pub(crate) fn extract(&mut self, name: String, value: String) {
        self.add_within_limits(name, value, LabelOrigin::Parser);
    }

    /// As [`extract`](Self::extract), for a field that the query lists, which also replaces the value of an earlier stage.
    pub(crate) fn extract_listed(&mut self, name: String, value: String) {
        self.add_within_limits(name, value, LabelOrigin::Pipeline);
    }

    /// Makes the labels of the parser that has run those of an earlier stage.
    pub(crate) fn finish_extraction(&mut self) {
        for label in self.labels.iter_mut().filter(|label| label.origin == LabelOrigin::Parser) {
            label.origin = LabelOrigin::Pipeline;
        }
    }

    fn add_within_limits(&mut self, name: String, value: String, origin: LabelOrigin) {
        if self.labels.len() >= LABELS_MAX {
            self.fail("TooManyLabelsErr", format!("a line has at most {LABELS_MAX} labels"));
        } else if self.check_room(name.len() + value.len()) {
            self.add(name, value, origin);
        }
    }

    /// Returns whether further labels of this size fit, and otherwise marks the entry with an error.
    pub(crate) fn check_room(&mut self, bytes: usize) -> bool {
        let used: usize = self.labels.iter().map(|label| label.name.len() + label.value.len()).sum();
        let fits = used + bytes <= LABELS_BYTES_MAX;
        if !fits {
            self.fail("LabelsTooLargeErr", format!("a line's labels have at most {LABELS_BYTES_MAX} bytes"));
        }
        fits
    }

    /// Marks the entry with an error, unless it has one.
    pub(crate) fn fail(&mut self, error: &'static str, details: String) {
        if self.find(ERROR_LABEL).is_none() {
            self.set(ERROR_LABEL, error.into());
            self.set(ERROR_DETAILS_LABEL, details.into());
        }
    }

    pub(crate) fn to_labels(&self) -> Labels {
        Labels::from_pairs(self.labels.iter().map(|label| (&*label.name, &*label.value)))
    }

    /// A name that the sender has used gets a suffix.
    fn add(&mut self, mut name: String, value: String, origin: LabelOrigin) {
        if self.find(&name).is_some_and(|it| matches!(it.origin, LabelOrigin::Stream | LabelOrigin::Metadata))
        {
            name.push_str("_extracted");
        }
        match self.remove(&name) {
            Some(earlier) if (earlier.origin, origin) == (LabelOrigin::Pipeline, LabelOrigin::Parser) => {
                self.labels.push(earlier)
            }
            _ if name.is_empty() => {}
            _ => self.labels.push(Label { name: name.into(), value: value.into(), origin }),
        }
    }
}
