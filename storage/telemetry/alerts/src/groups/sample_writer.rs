//! The samples of a round, and its view of the stored ones. Rules share one snapshot and one append, until a rule may read what an
//! earlier one wrote.

use crate::alert_series::SENDER;
use crate::rule_file::GroupRule;
use proto::Error;
use service_host::Host;
use service_series::{NAME_LABEL, OverflowLane, SampleBatch, SeriesReader, SeriesStore};
use std::time::Duration;
use tokio::time::Instant;

/// A reader lasts a minute, and the query that follows may take half of that.
const READER_AGE_MAX: Duration = Duration::from_secs(20);

/// The words after which a brace begins a selector without a metric's name.
const OPERATORS: [&str; 7] = ["and", "or", "unless", "bool", "atan2", "group_left", "group_right"];

pub(super) struct SampleWriter {
    store: SeriesStore,
    unix_ms: u64,
    reader: Option<(SeriesReader, Instant)>,
    batch: SampleBatch,
    /// The rules whose samples are in the batch.
    writers: Vec<SampleOrigin>,
    /// The rules whose samples were not all stored, and why.
    pub(super) failures: Vec<(SampleOrigin, String)>,
}

#[derive(Clone)]
pub(super) struct SampleOrigin {
    pub(super) rule_id: String,
    /// What the names of its series start with.
    pub(super) metric: String,
}

impl SampleWriter {
    pub(super) fn new(host: &Host, unix_ms: u64) -> Self {
        let (store, batch) = (SeriesStore::of(host), SampleBatch::new());
        Self { store, unix_ms, reader: None, batch, writers: Vec::new(), failures: Vec::new() }
    }

    /// Lets `write` add samples of `metric`.
    pub(super) fn write(&mut self, rule_id: &str, metric: &str, write: impl FnOnce(&mut SampleBatch)) {
        let before = self.batch.len();
        write(&mut self.batch);
        if self.batch.len() > before {
            self.writers.push(SampleOrigin { rule_id: rule_id.to_owned(), metric: metric.to_owned() });
        }
    }

    /// Stores the batch if `rule` may read it, or if it is large.
    pub(super) async fn prepare_for(&mut self, rule: &GroupRule) {
        if self.batch.is_full() || self.writers.iter().any(|writer| may_read(rule, &writer.metric)) {
            self.flush().await;
        }
    }

    /// A view with all that was flushed.
    pub(super) async fn reader(&mut self) -> Result<SeriesReader, Error> {
        match &self.reader {
            Some((reader, opened)) if opened.elapsed() < READER_AGE_MAX => Ok(reader.clone()),
            _ => Ok(self.reader.insert((self.store.reader().await?, Instant::now())).0.clone()),
        }
    }

    pub(super) async fn flush(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        self.reader = None;
        let mut writers = std::mem::take(&mut self.writers);
        let batch = std::mem::take(&mut self.batch).with_overflow(OverflowLane::Rules);
        let why = match self.store.append(SENDER, self.unix_ms, batch).await {
            Ok(report) => {
                let Some(refusal) = report.refusal else { return };
                if writers.iter().any(|writer| refusal.contains(&writer.metric)) {
                    writers.retain(|writer| refusal.contains(&writer.metric));
                }
                refusal
            }
            Err(error) => error.message,
        };
        self.failures
            .extend(writers.into_iter().map(|writer| (writer, format!("cannot store its samples: {why}"))));
    }
}

/// Judges by the text, and says yes when in doubt.
fn may_read(rule: &GroupRule, metric: &str) -> bool {
    let is_name_letter = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | ':');
    let lacks_name = |(brace, _): (usize, &str)| {
        let word = rule.expr[..brace].rsplit(|letter| !is_name_letter(letter)).next().unwrap_or_default();
        word.is_empty() || OPERATORS.iter().any(|operator| operator.eq_ignore_ascii_case(word))
    };
    [metric, NAME_LABEL].iter().any(|name| rule.expr.contains(name))
        || rule.expr.match_indices('{').any(lacks_name)
        || rule
            .labels
            .values()
            .chain(rule.annotations.values())
            .any(|text| text.contains("{{") && text.contains("query"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A rule waits for the samples of every metric that it names or could select without naming it.
    #[test]
    fn dependencies_are_never_missed() {
        let reads =
            |expr: &str| may_read(&GroupRule { expr: expr.to_owned(), ..GroupRule::default() }, "job:load");
        for expr in [
            "job:load > 1",
            r#"{__name__=~"job.*"}"#,
            r#"sum({a="b"})"#,
            r#"up OR{a="b"}"#,
            r#"up and {a="b"}"#,
        ] {
            assert!(reads(expr), "{expr}");
        }
        assert!(!reads(r#"rate(load{job="a"}[5m]) or up"#));
    }
}
