//! Recording rules: their samples, and the stale markers of series that have left their results.
//!
//! A round finds the series of the last one in the store: they are those whose latest sample has a time that this group writes at. So
//! the markers need no list, and are written also after a failover and after the rule is gone.

use super::sample_writer::SampleWriter;
use super::schedule::EvaluationGrid;
use super::state::GroupState;
use crate::query::rule_account;
use crate::rule_file::{GroupRule, RuleGroup};
use common::btree::CollectBTree;
use proto::Error;
use service_host::Host;
use service_series::{Labels, MatchOp, Matcher, MemoryMeter, NAME_LABEL, Sample, Selection};
use std::collections::{BTreeMap, BTreeSet};

/// Queries stop returning a series this long after its last sample, so an older one needs no marker.
const LOOKBACK_MS: u64 = 300_000;

/// The recorded metrics of one round.
pub(super) struct MetricRecorder<'a> {
    host: &'a Host,
    last: &'a GroupState,
    last_grid: EvaluationGrid,
    /// The time of this round's samples.
    sample_ms: u64,
    /// By metric, the series of the last round that this one has not written yet.
    unwritten: BTreeMap<String, BTreeSet<Labels>>,
    /// The metrics of which a rule has failed. Nothing is known about their other series.
    failed: BTreeSet<String>,
}

impl<'a> MetricRecorder<'a> {
    pub(super) fn new(host: &'a Host, group_id: &str, last: &'a GroupState, sample_ms: u64) -> Self {
        let last_grid = EvaluationGrid::new(group_id, last.interval_ms);
        Self { host, last, last_grid, sample_ms, unwritten: BTreeMap::new(), failed: BTreeSet::new() }
    }

    /// Writes the result of the rule at `index`, and marks the series as stale that no later rule may write.
    pub(super) async fn record(
        &mut self,
        (group, index): (&RuleGroup, usize),
        result: &[(Labels, f64)],
        writer: &mut SampleWriter,
    ) -> Result<(), String> {
        let (rule, later) = (&group.rules[index], &group.rules[index + 1..]);
        let (metric, series) = (rule.name(), relabel(group, rule, result)?);
        self.load(metric, writer).await.map_err(|error| error.message)?;
        let later =
            Vec::from_iter(later.iter().filter(|it| it.record == rule.record).map(|it| group.labels_of(it)));
        let may_follow = |series: &Labels| {
            later.iter().any(|labels| {
                labels.iter().all(|(name, value)| series.get(name).unwrap_or_default() == value)
            })
        };
        let (unwritten, time_ms) =
            (self.unwritten.entry(metric.to_owned()).or_default(), self.sample_ms.cast_signed());
        writer.write(&rule.id, metric, |batch| {
            for (labels, value) in &series {
                unwritten.remove(labels);
                batch.push(labels, Sample { time_ms, value: *value });
            }
            if !self.failed.contains(metric) {
                let vanished = unwritten.extract_if(.., |labels| !may_follow(labels));
                vanished.for_each(|labels| batch.push(&labels, Sample::stale(time_ms)));
            }
        });
        if later.is_empty() {
            self.unwritten.remove(metric);
        }
        Ok(())
    }

    pub(super) fn note_failure(&mut self, metric: &str) {
        self.failed.insert(metric.to_owned());
    }

    /// Marks all series of the metrics that `group` no longer records.
    pub(super) async fn end_removed_metrics(
        &mut self,
        group: &RuleGroup,
        writer: &mut SampleWriter,
    ) -> Result<(), Error> {
        let kept = group.rules.iter().filter_map(|rule| rule.record.as_ref()).collect_set();
        for metric in self.last.recorded.keys().filter(|metric| !kept.contains(metric)) {
            self.load(metric, writer).await?;
            let (ended, marker) = (
                self.unwritten.remove(metric).unwrap_or_default(),
                Sample::stale(self.sample_ms.cast_signed()),
            );
            writer.write("", metric, |batch| ended.iter().for_each(|labels| batch.push(labels, marker)));
        }
        Ok(())
    }

    /// The next value of [`GroupState::recorded`], once the writer is flushed.
    pub(super) fn finish(mut self, group: &RuleGroup, writer: &SampleWriter) -> BTreeMap<String, u64> {
        self.failed.extend(writer.failures.iter().map(|(origin, _)| origin.metric.clone()));
        let current = group.rules.iter().filter_map(|rule| Some((rule.record.clone()?, self.sample_ms)));
        let unfinished =
            self.last.recorded.clone().into_iter().filter(|(metric, _)| self.failed.contains(metric));
        current.chain(unfinished).collect_map()
    }

    /// Fills `unwritten` for `metric`, unless an earlier rule has.
    async fn load(&mut self, metric: &str, writer: &mut SampleWriter) -> Result<(), Error> {
        let Some(&written_ms) =
            self.last.recorded.get(metric).filter(|_| !self.unwritten.contains_key(metric))
        else {
            return Ok(());
        };
        let selection = &Selection {
            matchers: vec![Matcher::new(NAME_LABEL, MatchOp::Equal, metric)?],
            from_ms: written_ms.max(self.sample_ms.saturating_sub(LOOKBACK_MS)).cast_signed(),
            to_ms: self.sample_ms.cast_signed(),
            ..Selection::default()
        };
        let reader = &writer.reader().await?;
        let select = |meter| async move { reader.clone().with_meter(&meter).select(selection).await };
        let is_ours = |sample: &Sample| {
            let time_ms = sample.time_ms.unsigned_abs();
            !sample.is_stale()
                && (time_ms == written_ms || self.last_grid.contains(time_ms + self.last.query_offset_ms))
        };
        let found = MemoryMeter::run(&rule_account(self.host), select).await?;
        let ours = found.into_iter().filter(|series| series.samples.last().is_some_and(is_ours));
        self.unwritten.insert(metric.to_owned(), ours.map(|series| series.labels).collect_set());
        Ok(())
    }
}

/// The series that `rule` stores for a result.
fn relabel(
    group: &RuleGroup,
    rule: &GroupRule,
    result: &[(Labels, f64)],
) -> Result<BTreeMap<Labels, f64>, String> {
    if group.limit > 0 && result.len() > group.limit {
        return Err(format!("exceeded the group's limit of {} with {} series", group.limit, result.len()));
    }
    let added = group.labels_of(rule);
    let added =
        added.iter().map(|(name, value)| (name.as_str(), value.as_str())).chain([(NAME_LABEL, rule.name())]);
    let series =
        result.iter().map(|(labels, value)| (Labels::from_pairs(labels.iter().chain(added.clone())), *value));
    match series.collect_map() {
        series if series.len() == result.len() => Ok(series),
        _ => {
            Err("several series have the same labels once the rule's name and labels are applied".to_owned())
        }
    }
}
