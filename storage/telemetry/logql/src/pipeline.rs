//! A selector and its stages, and how they turn a stored line into an entry or into nothing.

use crate::entry::{ERROR_DETAILS_LABEL, ERROR_LABEL, Entry, Label, StoredLine};
use crate::extraction::Extraction;
use crate::label_filter::LabelFilter;
use crate::line_filter::LineFilter;
use crate::selector::StreamSelector;
use crate::template::EntryTemplate;
use service_lines::{LINE_BYTES_MAX, LineSelection};
use service_series::Matcher;
use std::ops::Range;

/// What a template may produce.
const FORMATTED_LINE_BYTES_MAX: usize = 2 * LINE_BYTES_MAX;
const FORMATTED_LABEL_BYTES_MAX: usize = 32 << 10;

#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub(crate) selector: StreamSelector,
    /// The filters that see the stored text. They run first, since they are cheap and need no labels.
    pub(crate) text_filters: Vec<LineFilter>,
    pub(crate) stages: Vec<Stage>,
}

#[derive(Debug)]
pub(crate) enum Stage {
    LineFilter(LineFilter),
    LabelFilter(LabelFilter),
    Extraction(Extraction),
    LineFormat(EntryTemplate),
    /// The labels to set, in order.
    LabelFormat(Vec<(String, LabelSource)>),
    Drop(Vec<LabelChoice>),
    Keep(Vec<LabelChoice>),
    Decolorize,
}

#[derive(Debug)]
pub(crate) enum LabelSource {
    /// A label, which is renamed.
    Label(String),
    Template(EntryTemplate),
}

/// A label that `drop` or `keep` names.
#[derive(Debug)]
pub(crate) enum LabelChoice {
    Name(String),
    Value(Matcher),
}

impl Pipeline {
    pub(crate) fn push(&mut self, stage: Stage) {
        match stage {
            Stage::LineFilter(filter) if !self.stages.iter().any(Stage::rewrites_text) => {
                self.text_filters.push(filter)
            }
            stage => self.stages.push(stage),
        }
    }

    /// A selection with at least the lines that pass.
    pub(crate) fn selection(&self, time_ns: Range<i64>) -> LineSelection {
        let mut selection = self.selector.selection(time_ns);
        selection.required_texts.extend(self.text_filters.iter().filter_map(LineFilter::required_texts));
        selection
    }

    /// Whether all entries of a stream end with the same labels.
    pub(crate) fn has_constant_labels(&self) -> bool {
        let is_constant = |stage: &Stage| {
            matches!(stage, Stage::LineFilter(_) | Stage::LabelFilter(_) | Stage::Drop(_) | Stage::Keep(_))
        };
        self.stages.iter().all(is_constant)
    }

    /// `labels` are those of the line, which the selector has matched.
    pub(crate) fn run<'a>(
        &'a self,
        line: &StoredLine<'a>,
        labels: &'a [Label<'static>],
    ) -> Option<Entry<'a>> {
        if !self.text_filters.iter().all(|filter| filter.passes(line.text)) {
            return None;
        }
        let mut entry = Entry::new(line, labels);
        self.stages.iter().all(|stage| stage.apply(&mut entry)).then_some(entry)
    }
}

impl Stage {
    fn rewrites_text(&self) -> bool {
        matches!(self, Self::LineFormat(_) | Self::Decolorize | Self::Extraction(Extraction::Unpack))
    }

    /// Returns whether the entry goes on.
    pub(crate) fn apply<'a>(&'a self, entry: &mut Entry<'a>) -> bool {
        match self {
            Self::LineFilter(filter) => return filter.passes(&entry.text),
            Self::LabelFilter(filter) => return filter.passes(entry),
            Self::Extraction(extraction) => extraction.apply(entry),
            Self::LineFormat(template) => {
                if let Some(text) = template.expand(entry, FORMATTED_LINE_BYTES_MAX) {
                    entry.text = text.into_bytes().into();
                }
            }
            Self::LabelFormat(assignments) => format_labels(assignments, entry),
            Self::Drop(choices) => {
                entry.labels.retain(|label| !is_chosen(choices, label));
                if entry.find(ERROR_LABEL).is_none() {
                    entry.remove(ERROR_DETAILS_LABEL);
                }
            }
            Self::Keep(choices) => entry.labels.retain(|label| {
                is_chosen(choices, label) || [ERROR_LABEL, ERROR_DETAILS_LABEL].contains(&&*label.name)
            }),
            Self::Decolorize if entry.text.contains(&0x1b) => entry.text = without_colors(&entry.text).into(),
            Self::Decolorize => {}
        }
        true
    }
}

/// No template of a stage sees what another has produced.
fn format_labels<'a>(assignments: &'a [(String, LabelSource)], entry: &mut Entry<'a>) {
    let (mut expanded, mut expanded_bytes) = (Vec::new(), 0);
    for (name, source) in assignments {
        match source {
            LabelSource::Label(old_name) => {
                if let Some(label) = entry.remove(old_name) {
                    entry.set(name, label.value);
                }
            }
            LabelSource::Template(template) => {
                if let Some(value) = template.expand(entry, FORMATTED_LABEL_BYTES_MAX)
                    && entry.check_room(expanded_bytes + name.len() + value.len())
                {
                    expanded_bytes += name.len() + value.len();
                    expanded.push((name, value));
                }
            }
        }
    }
    expanded.into_iter().for_each(|(name, value)| entry.set(name, value.into()));
}

fn is_chosen(choices: &[LabelChoice], label: &Label<'_>) -> bool {
    choices.iter().any(|choice| match choice {
        LabelChoice::Name(name) => *name == label.name,
        LabelChoice::Value(matcher) => matcher.name() == label.name && matcher.matches_value(&label.value),
    })
}

/// Removes a terminal's control sequences, such as `ESC [ 1;31 m`.
fn without_colors(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while let Some(start) = memchr::memmem::find(text, b"\x1b[") {
        plain.extend_from_slice(&text[..start]);
        let parameters = text[start + 2..].iter().take_while(|byte| matches!(byte, b' '..=b'?')).count();
        let has_letter = text.get(start + 2 + parameters).is_some_and(u8::is_ascii_graphic);
        text = &text[start + 2 + parameters + usize::from(has_letter)..];
    }
    plain.extend_from_slice(text);
    plain
}
