//! The selector of streams, and what it tells the store about the blocks that it can skip.

use crate::entry::{
    DETECTED_LEVEL_LABEL, HOST_LABEL, LEVEL_LABEL, Label, PROGRAM_LABEL, StoredLine, detected_level,
};
use foldhash::HashMap;
use service_lines::{LineSelection, LineView, Severity};
use service_series::{MatchOp, Matcher};
use std::ops::Range;
use std::sync::Arc;

/// Conditions on the labels of streams, such as `{app="shop", level=~"warn|error"}`. The default selects all. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct StreamSelector(pub(crate) Arc<[Matcher]>);

impl StreamSelector {
    pub(crate) fn matches(&self, labels: &[Label<'_>]) -> bool {
        let value_of = |name| labels.iter().find(|label| label.name == name).map_or("", |label| &label.value);
        self.0.iter().all(|matcher| matcher.matches_value(value_of(matcher.name())))
    }

    /// A selection with at least the lines of these streams.
    pub(crate) fn selection(&self, time_ns: Range<i64>) -> LineSelection {
        let (mut selection, matchers) = (LineSelection::new(time_ns), self.0.clone());
        selection.sources = Arc::new(move |host, program, severity| {
            matchers.iter().all(|matcher| match matcher.name() {
                HOST_LABEL => matcher.matches_value(host),
                PROGRAM_LABEL => matcher.matches_value(program),
                DETECTED_LEVEL_LABEL => matcher.matches_value(detected_level(severity)),
                _ => true,
            })
        });
        // A level may come from the severity, which is no text, and these characters are not stored as they are.
        let is_stored_text = |matcher: &&Matcher| {
            matcher.op() == MatchOp::Equal
                && ![LEVEL_LABEL, DETECTED_LEVEL_LABEL].contains(&matcher.name())
                && !matcher.value().contains(['"', '\\'])
        };
        let values =
            self.0.iter().filter(is_stored_text).map(|matcher| vec![format!("\"{}\"", matcher.value())]);
        selection.required_texts = values.collect();
        selection
    }
}

/// What is known about the streams of one group of lines, so that it is worked out once for each.
pub(crate) struct StreamCache<T>(HashMap<(usize, Severity, bool), T>);

impl<T> StreamCache<T> {
    pub(crate) fn new() -> Self {
        Self(HashMap::default())
    }

    pub(crate) fn get(
        &mut self,
        line: &LineView<'_>,
        describe: impl FnOnce(Vec<Label<'static>>) -> T,
    ) -> &mut T {
        let stored = StoredLine::of_view(line);
        let stream = (line.source, line.severity, stored.has_decoded_strings());
        self.0.entry(stream).or_insert_with(|| describe(stored.labels()))
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = T> {
        self.0.into_values()
    }
}
